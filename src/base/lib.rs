//! The vocabulary of every other crate: messages for operators, exit codes, times, and etcd's basic
//! types and formats. Nothing here opens a socket or starts a task.

pub mod command_hints;
pub mod etcd;
pub mod exit;
pub mod text;
pub mod time;
pub mod topology;
