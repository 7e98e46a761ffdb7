//! What a node does again and again beside its requests: it moves memory to disk, drops or rolls up what is old, compares
//! replicas, and gives leaderships away when its disk fills up.

pub mod sealing;
mod series_removal;
pub mod expiry;
pub mod roll_up;
pub mod consistency_check;
pub mod pressure;
