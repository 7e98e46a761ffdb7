//! How data comes in and goes out: every protocol, and that what was written comes back to the last bit.

mod other_writers;
mod remote_write;
pub mod native_histograms;
mod remote_read;
mod federation;
mod transfer;
mod exemplars_and_metadata;
mod ha_pairs;
mod refusals;
mod push_gateway;
mod other_systems;
