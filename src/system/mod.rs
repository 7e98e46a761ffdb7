//! Resources of the operating system: open files, disk space, memory, sockets and threads; and the service manager.

pub mod process_stats;
pub mod memory_limiter;
pub mod open_files;
pub mod socket_buffers;
pub mod service_manager;
pub mod priority;
pub mod mutex;
pub mod stack;
pub mod supervision;
pub mod cpu_time;
pub mod yielding;
pub mod pinning;
pub mod throttle;
pub mod blocking;
pub mod disk_space;
pub mod inline_pause;
pub mod uncancellable;
#[cfg(test)]
mod own_process;
#[cfg(test)]
pub use own_process::is_alone_or_run_alone;
