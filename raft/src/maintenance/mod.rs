//! A node's background work: it seals heads, deletes or rolls up old samples, compares replicas, and transfers its leaderships when its
//! disk fills up.

pub mod sealing;
mod series_removal;
pub mod expiry;
pub mod roll_up;
pub mod consistency_check;
pub mod pressure;
