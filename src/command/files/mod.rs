//! The database files that subcommands write, which may contain every value and password hash.

pub mod durable_directory;
pub mod output_file;
pub mod partial_file;
pub mod temporary_database;
