//! Shares a node's limited resources fairly among its clients, so that a light client is served beside heavy ones
//! (ARCHITECTURE.md, decision 15).
//!
//! [`FairSemaphore`] shares concurrency (queries, writes, password checks), [`Shares`] shares bytes among clients, and [`FairBudget`] among
//! scrape targets or rule groups. Kubernetes' API Priority and Fairness and Mimir's query scheduler keep a queue for each client in the
//! same way. [`VirtualTimeQueue`] shares time among rule groups, which run one query at a time, and
//! [`OutgoingQuota`] what outgoing requests cost.

mod client;
mod shares;
mod semaphore;
mod usage;
mod budget;
mod virtual_time;
mod outgoing;

pub use budget::{BudgetExceeded, FairBudget, Lease, Share};
pub use client::Client;
pub use outgoing::{OutgoingQuota, without_turns};
pub use semaphore::{FairSemaphore, Permit, QueueFull, with_reserved};
pub use shares::Shares;
pub use virtual_time::{Flow, VirtualTimeQueue};
