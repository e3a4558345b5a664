//! A message for the operator that keeps its suggested commands as structured values, so that
//! connection options can be added to them later. Pure.

use std::fmt;
use std::ops::{Deref, Range};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::command::Command;
use super::hint::{with_detail, with_hint_lines};

/// Builds a message from format strings and [`ToMessage`] values: `message!["entry {index} is lost:
/// run ", Command::syncer("resync")]`.
///
/// A message or an error interpolated in a format string becomes plain text and loses its commands
/// and its identifier, so pass it as a separate value.
macro_rules! message {
    (@into $message:ident;) => {};
    (@into $message:ident; $text:literal $(, $($rest:tt)*)?) => {
        $message.push(&format_args!($text));
        $crate::text::message!(@into $message; $($($rest)*)?);
    };
    (@into $message:ident; $value:expr $(, $($rest:tt)*)?) => {
        $message.push(&$value);
        $crate::text::message!(@into $message; $($($rest)*)?);
    };
    ($($parts:tt)*) => {{
        let mut message = $crate::text::Message::default();
        $crate::text::message!(@into message; $($parts)*);
        message
    }};
}
pub(crate) use message;

/// Text with embedded commands. It is printed and serialized as the text alone, in which each
/// command is enclosed in backticks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    text: String,
    /// The commands in order, each with its byte range in the text.
    commands: Vec<(Range<usize>, Command)>,
    /// A stable name for the cause, which scripts can match while the wording changes.
    id: Option<&'static str>,
}

/// Implemented by every error that suggests a command or wraps such an error. For those variants,
/// the error's `Display` prints the same message.
pub trait ToMessage {
    fn to_message(&self) -> Message;
}

impl Message {
    /// A message without commands.
    pub fn plain(text: impl ToString) -> Self {
        Self {
            text: text.to_string(),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn id(&self) -> Option<&'static str> {
        self.id
    }

    /// Names the cause: lower-case words joined by dashes, such as `lock-expired`.
    #[must_use]
    pub fn with_id(mut self, id: &'static str) -> Self {
        self.id = Some(id);
        self
    }

    /// Like `with_id`, but keeps the identifier of a more specific cause that the message contains.
    #[must_use]
    pub fn or_id(mut self, id: &'static str) -> Self {
        self.id.get_or_insert(id);
        self
    }

    /// Inserts text between the cause and its hints. Suggested commands become plain text.
    #[must_use]
    pub fn with_detail(&self, detail: &str) -> Self {
        Self {
            id: self.id,
            ..Self::plain(with_detail(&self.text, detail))
        }
    }

    /// The form in which a command prints an error: the cause and its identifier, then each hint on
    /// its own line.
    #[must_use]
    pub fn to_lines(&self) -> String {
        let id = self.id.map(|id| format!(" [{id}]")).unwrap_or_default();
        let lines = with_hint_lines(&self.text);
        let (cause, rest) = lines.split_at(lines.find('\n').unwrap_or(lines.len()));
        format!("{cause}{id}{rest}")
    }

    /// Appends text. The first identifier is kept, so a cause passes its own to the text around it.
    pub fn push(&mut self, more: &(impl ToMessage + ?Sized)) {
        let (more, offset) = (more.to_message(), self.text.len());
        let moved = more.commands.into_iter();
        let moved = moved.map(|(at, command)| (at.start + offset..at.end + offset, command));
        self.commands.extend(moved);
        self.text += &more.text;
        self.id = self.id.or(more.id);
    }

    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.commands.iter().map(|(_, command)| command)
    }

    #[must_use]
    pub fn map_commands(&self, change: impl Fn(Command) -> Command) -> Self {
        self.map(str::to_owned, change)
    }

    /// Changes each command, and each piece of text around them.
    #[must_use]
    pub fn map(
        &self,
        change_text: impl Fn(&str) -> String,
        change_command: impl Fn(Command) -> Command,
    ) -> Self {
        let (mut changed, mut copied) = (Self::default(), 0);
        for (at, command) in &self.commands {
            changed.push(&change_text(&self.text[copied..at.start]));
            changed.push(&change_command(command.clone()));
            copied = at.end;
        }
        changed.push(&change_text(&self.text[copied..]));
        changed.id = self.id;
        changed
    }
}

impl Deref for Message {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl From<String> for Message {
    fn from(text: String) -> Self {
        Self::plain(text)
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Self {
        Self::plain(text)
    }
}

impl Serialize for Message {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

/// A deserialized message has no commands: text from another process is never trusted as one.
impl<'de> Deserialize<'de> for Message {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::from)
    }
}

impl ToMessage for Message {
    fn to_message(&self) -> Message {
        self.clone()
    }
}

impl ToMessage for Command {
    fn to_message(&self) -> Message {
        let text = format!("`{self}`");
        let commands = vec![(0..text.len(), self.clone())];
        Message {
            text,
            commands,
            id: None,
        }
    }
}

impl ToMessage for str {
    fn to_message(&self) -> Message {
        Message::plain(self)
    }
}

impl ToMessage for String {
    fn to_message(&self) -> Message {
        Message::plain(self)
    }
}

impl ToMessage for fmt::Arguments<'_> {
    fn to_message(&self) -> Message {
        Message::plain(self)
    }
}

impl<T: ToMessage + ?Sized> ToMessage for &T {
    fn to_message(&self) -> Message {
        (**self).to_message()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identifier_of_the_cause_survives_every_change() {
        let cause = message!["full; hint: run ", Command::syncer("resync")].with_id("full");
        let outer = message!["halted: ", cause, Message::plain(".").with_id("later")];
        let changed = outer.or_id("halted").map_commands(|command| command);
        assert_eq!(
            changed.with_detail(" (a)").to_lines(),
            "halted: full (a) [full]\n  hint: run `etcd-syncer resync`."
        );
        assert_eq!(Message::plain("a").or_id("b").to_lines(), "a [b]");
        assert_eq!(Message::plain("a").to_lines(), "a");
    }

    #[test]
    fn only_commands_are_changed_and_listed() {
        let key = "`etcd-syncer resync`";
        let inner = message!["schlüssel {key}: run ", Command::syncer("resync")];
        let outer = message!["halted: ", inner, ", or ", Command::syncer("promote"), "."];
        let changed = outer.map_commands(|command| command.option("stream", "a b"));
        assert_eq!(
            &*changed,
            "halted: schlüssel `etcd-syncer resync`: run `etcd-syncer resync --stream='a b'`, or \
             `etcd-syncer promote --stream='a b'`."
        );
        assert_eq!(changed.commands().count(), 2);
        let json = serde_json::to_string(&changed).unwrap();
        let received: Message = serde_json::from_str(&json).unwrap();
        assert_eq!((&*received, received.commands().count()), (&*changed, 0));
    }
}
