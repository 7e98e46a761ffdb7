//! Per-node disks and their faults: images on loop devices, power loss, damage.

pub mod image;
pub mod power;
pub mod damage;
