//! Security: which nodes may join, which clients may call what, and the timeouts for clients that only hold a slot.

mod accounts;
mod nodes;
mod web;
mod access;
mod fairness;
mod hosts;
mod limits;
mod redirects;
