//! Requests to a group, wherever its leader is: writes are proposed there, and reads wait for a read barrier.

pub mod forward;
pub mod barrier_queue;
pub mod confirmation;
pub mod leaders;
pub mod series_memory;
pub mod proposals;
pub mod read_barrier;
