//! Text for operators, used by all other crates: messages, the commands that they suggest, and the
//! escaping of untrusted names. Pure.
//!
//! A [`Command`] is a list of arguments, and a [`Message`] stores its commands separately from its
//! text. Only those commands get connection options and a Copy button on the status page. Text is
//! never searched for commands, so a key or a user name cannot become one.

mod command;
mod duration;
mod encoding;
mod escape;
mod message;
pub mod plural;
mod several_servers;

pub use command::{Command, Side, Target};
pub use duration::parse_duration;
pub use encoding::decode;
pub use escape::{Escape, printable, shell_word, unescape};
pub use message::{Message, ToMessage, message};
pub use several_servers::{SharedError, by_cause, join_by_cause, join_failures};
