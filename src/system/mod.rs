//! What the operating system gives this process: open files, room on the disk, memory and threads; and its service manager.

pub mod process_stats;
pub mod open_files;
pub mod disk_space;
pub mod service_manager;
pub mod priority;
pub mod blocking;
