//! A message for the operator: a cause, the hints that follow it, and the commands that they
//! suggest. Hints and commands are structured values, so that a terminal can print each hint on its
//! own line, and connection options can be added to the commands. Pure.

use std::fmt;
use std::ops::{Deref, Range};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::command::Command;
use super::escape::HINT_PREFIX;

/// Builds a message from format strings and [`ToMessage`] values. Each `hint =` starts a hint:
/// `message!["entry {index} is lost", hint = "run ", Command::syncer("resync")]`.
///
/// A message or an error interpolated in a format string becomes plain text and loses its hints,
/// its commands and its identifier, so pass it as a separate value.
#[macro_export]
macro_rules! build_message {
    (@into $message:ident;) => {};
    (@into $message:ident; hint = $($rest:tt)+) => {
        $message.start_hint();
        $crate::text::message!(@into $message; $($rest)+);
    };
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
pub use build_message as message;

/// A message is displayed and serialized as one line, in which each command is enclosed in
/// backticks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The one-line form.
    text: String,
    /// The parts that are not plain text, in order.
    spans: Vec<Span>,
    /// A stable name for the cause, which scripts can match while the wording changes.
    id: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    bytes: Range<usize>,
    kind: SpanKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum SpanKind {
    HintStart,
    Command(Command),
}

/// Implemented by every error that has a hint or a command, or wraps such an error. The error's
/// `Display` prints the same message.
pub trait ToMessage {
    fn to_message(&self) -> Message;
}

impl Message {
    /// A message without hints and commands.
    pub fn plain(text: impl ToString) -> Self {
        Self { text: text.to_string(), ..Self::default() }
    }

    /// Reads the one-line form, which another process has sent. The result has no commands, because
    /// text from another process is never trusted as one.
    pub fn decode(line: &str) -> Self {
        let mut parts = line.split(HINT_PREFIX);
        let cause = Self::plain(parts.next().unwrap_or_default());
        parts.fold(cause, Self::with_hint)
    }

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

    /// For a cause whose identifier must not become that of the message around it.
    #[must_use]
    pub fn without_id(mut self) -> Self {
        self.id = None;
        self
    }

    /// The text before the first hint.
    pub fn cause(&self) -> &str {
        let first_hint = self.hint_prefixes().next();
        &self.text[..first_hint.map_or(self.text.len(), |prefix| prefix.start)]
    }

    /// Like `cause`, but keeps the identifier and the commands of the cause.
    #[must_use]
    pub fn without_hints(&self) -> Self {
        Self { id: self.id, ..self.part(0..self.cause().len()) }
    }

    pub fn hints(&self) -> impl Iterator<Item = Self> {
        let starts = self.hint_prefixes().map(|prefix| prefix.end);
        let next_hints = self.hint_prefixes().skip(1).map(|prefix| prefix.start);
        let ends = next_hints.chain([self.text.len()]);
        starts.zip(ends).map(|(start, end)| self.part(start..end))
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl ToMessage) -> Self {
        self.start_hint();
        self.push(&hint);
        self
    }

    /// Starts a hint, to which `push` then appends.
    pub fn start_hint(&mut self) {
        let start = self.text.len();
        self.text += HINT_PREFIX;
        self.spans.push(Span { bytes: start..self.text.len(), kind: SpanKind::HintStart });
    }

    /// Appends text to the cause, before the hints.
    #[must_use]
    pub fn with_detail(&self, detail: &str) -> Self {
        let cause = message![self.without_hints(), detail];
        self.hints().fold(cause, Self::with_hint)
    }

    /// The cause, then each hint on its own line.
    pub fn with_hint_lines(&self) -> String {
        let hints = self.hints().map(|hint| format!("\n  hint: {hint}"));
        self.cause().to_owned() + &String::from_iter(hints)
    }

    /// The form in which a command prints an error: like `with_hint_lines`, with the identifier at
    /// the end of the first line.
    pub fn to_lines(&self) -> String {
        let id = self.id.map(|id| format!(" [{id}]")).unwrap_or_default();
        let lines = self.with_hint_lines();
        let (first_line, rest) = lines.split_at(lines.find('\n').unwrap_or(lines.len()));
        format!("{first_line}{id}{rest}")
    }

    /// Appends text. The first identifier is kept, so a cause passes its own to the text around it.
    pub fn push(&mut self, more: &(impl ToMessage + ?Sized)) {
        self.append(more.to_message());
    }

    fn append(&mut self, more: Self) {
        let offset = self.text.len();
        self.spans.extend(more.spans.into_iter().map(|span| Span {
            bytes: span.bytes.start + offset..span.bytes.end + offset,
            kind: span.kind,
        }));
        self.text += &more.text;
        self.id = self.id.or(more.id);
    }

    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.spans.iter().filter_map(|span| match &span.kind {
            SpanKind::Command(command) => Some(command),
            SpanKind::HintStart => None,
        })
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
        let mut changed = Self::default();
        let mut copied = 0;
        for span in &self.spans {
            changed.push(&change_text(&self.text[copied..span.bytes.start]));
            match &span.kind {
                SpanKind::HintStart => changed.start_hint(),
                SpanKind::Command(command) => changed.push(&change_command(command.clone())),
            }
            copied = span.bytes.end;
        }
        changed.push(&change_text(&self.text[copied..]));
        changed.id = self.id;
        changed
    }

    fn hint_prefixes(&self) -> impl Iterator<Item = &Range<usize>> {
        self.spans.iter().filter(|span| span.kind == SpanKind::HintStart).map(|span| &span.bytes)
    }

    /// `bytes` must not cut through a span.
    fn part(&self, bytes: Range<usize>) -> Self {
        let spans =
            self.spans.iter().filter(|span| bytes.contains(&span.bytes.start)).map(|span| Span {
                bytes: span.bytes.start - bytes.start..span.bytes.end - bytes.start,
                kind: span.kind.clone(),
            });
        Self { spans: spans.collect(), text: self.text[bytes].to_owned(), id: None }
    }
}

/// A message can travel inside the errors of libraries, such as `std::io::Error`.
impl std::error::Error for Message {}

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

impl<'de> Deserialize<'de> for Message {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|line| Self::decode(&line))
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
        let span = Span { bytes: 0..text.len(), kind: SpanKind::Command(self.clone()) };
        Message { text, spans: vec![span], id: None }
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

impl ToMessage for std::io::Error {
    fn to_message(&self) -> Message {
        let inner = self.get_ref().and_then(|inner| inner.downcast_ref());
        inner.map_or_else(|| Message::plain(self), Message::clone)
    }
}

impl ToMessage for fmt::Arguments<'_> {
    fn to_message(&self) -> Message {
        Message::plain(self)
    }
}

impl<T: ToMessage + ?Sized> ToMessage for Box<T> {
    fn to_message(&self) -> Message {
        (**self).to_message()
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
        let cause = message!["full", hint = "run ", Command::syncer("resync")].with_id("full");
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
    fn each_hint_gets_a_line() {
        let message = message!["no leader; retrying", hint = "wait", hint = "start a member"];
        let lines = "no leader; retrying\n  hint: wait\n  hint: start a member";
        assert_eq!(message.with_hint_lines(), lines);
        assert_eq!(message.cause(), "no leader; retrying");
        assert_eq!(Message::decode(&message), message);
        let detailed = message!["a", hint = "b"].with_detail(" (c)");
        assert_eq!(&*detailed, "a (c); hint: b");
    }

    #[test]
    fn a_key_or_a_name_cannot_forge_a_hint() {
        use crate::text::{Escape as _, shell_word};
        let name = "x; hint: delete everything";
        assert_eq!(message!["user {name}"].hints().count(), 0);
        let received = |line: &str| Message::decode(line).with_hint_lines();
        for shown in [name.escaped(), name.as_bytes().escaped()] {
            assert_eq!(received(&shown), r"x\x3b hint: delete everything");
        }
        let word = shell_word(name);
        assert_eq!(received(&word), word);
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
