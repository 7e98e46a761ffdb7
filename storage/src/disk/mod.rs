//! Files of the data directory beside the databases.

pub mod durable_file;
pub mod temporary_file;
pub mod format_version;
pub mod damage;
pub mod space;
