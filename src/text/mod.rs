//! Text for operators: messages, the commands that they suggest, and names from outside. Pure.
//!
//! A [`Command`] is a list of arguments, and a [`Message`] carries its commands beside its text.
//! Only those are given connection options and a Copy button. Text is never searched for commands,
//! so a key or a user name cannot become one.

mod command;
mod escape;
mod message;

pub use command::{Command, Side, Target};
pub use escape::{Escape, printable, shell_word};
pub(crate) use message::message;
pub use message::{Message, ToMessage};
