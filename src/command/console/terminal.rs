//! Colours, word wrapping and tables for the output of the subcommands, adapted to the terminal.

use std::io::IsTerminal;
use std::os::fd::AsFd;

use console::{Alignment, measure_text_width, pad_str, truncate_str};
use itertools::Itertools as _;
use textwrap::core::Word;
use textwrap::{Options, WordSeparator, WordSplitter};

/// The properties of the output device. The default describes a file or a pipe.
#[derive(Clone, Copy, Debug, Default)]
pub struct Screen {
    has_colours: bool,
    /// The terminal's width; `None` for a file or a pipe.
    columns: Option<usize>,
}

/// The width of tables in a file or a pipe.
const COLUMNS: usize = 100;

impl Screen {
    pub fn of_stdout() -> Self {
        Self::of(std::io::stdout())
    }

    pub fn of_stderr() -> Self {
        Self::of(std::io::stderr())
    }

    fn of(stream: impl IsTerminal + AsFd) -> Self {
        let is_off = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
            || std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        let size = terminal_size::terminal_size_of(&stream);
        Self {
            has_colours: stream.is_terminal() && !is_off,
            columns: size.map(|(width, _)| width.0.into()),
        }
    }

    pub fn good(self, text: &str) -> String {
        self.painted(text, "1;32")
    }

    pub fn warning(self, text: &str) -> String {
        self.painted(text, "1;33")
    }

    pub fn bad(self, text: &str) -> String {
        self.painted(text, "1;31")
    }

    fn painted(self, text: &str, code: &str) -> String {
        if self.has_colours { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Wraps prose if the output is a terminal. Indented lines are commands, and are not wrapped.
    pub fn wrap_prose(self, text: &str) -> String {
        let lines = text.split('\n').map(|line| match self.columns {
            Some(_) if !line.starts_with(' ') => self.wrapped(line, 0),
            Some(_) | None => line.to_owned(),
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Wraps the rows of a summary if the output is a terminal. Their text starts at `indent`.
    pub fn wrap_rows(self, text: &str, indent: usize) -> String {
        let lines = text.split('\n').map(|line| match line.split_at_checked(indent) {
            _ if self.columns.is_none() => line.to_owned(),
            Some((label, text)) if label.ends_with(' ') => {
                format!("{label}{}", self.wrapped(text, indent))
            }
            Some(_) | None => self.wrapped(line, 0),
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Shortens text that starts at column `indent` to a single line.
    pub fn clipped(self, text: &str, indent: usize) -> String {
        let width = self.columns.unwrap_or(COLUMNS).saturating_sub(indent);
        truncate_str(text, width, "...").into_owned()
    }

    /// Wraps text that starts at column `indent`, and indents the following lines to match.
    /// Commands between backticks are not broken, so that they can be pasted.
    pub fn wrapped(self, text: &str, indent: usize) -> String {
        let options = Options::new(self.columns.unwrap_or(COLUMNS).saturating_sub(indent))
            .break_words(false)
            .word_splitter(WordSplitter::NoHyphenation)
            .word_separator(WordSeparator::Custom(words));
        let mut lines = text.split('\n').flat_map(|line| {
            let spaces = &line[..line.len() - line.trim_start_matches(' ').len()];
            textwrap::wrap(line, options.clone().subsequent_indent(spaces))
        });
        lines.join(&format!("\n{:indent$}", ""))
    }
}

/// Returns a line for each row, with the columns aligned. Cells may have colours.
pub fn table<const N: usize>(rows: &[[String; N]]) -> Vec<String> {
    let width = |column: usize| rows.iter().map(|row| measure_text_width(&row[column])).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let line = |row: &[String; N]| {
        let cells =
            row.iter().zip(widths).map(|(cell, width)| pad_str(cell, width, Alignment::Left, None));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

fn words(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut is_command = false;
    let words = line.split_inclusive(move |letter| {
        is_command ^= letter == '`';
        letter == ' ' && !is_command
    });
    Box::new(words.map(Word::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_do_not_widen_a_column() {
        let good = Screen { has_colours: true, columns: None }.good("ä");
        let rows = [["abc", "d"], [&good, "e"], ["f", ""]].map(|row| row.map(str::to_owned));
        assert_eq!(table(&rows), ["abc  d", &format!("{good}    e"), "f"]);
    }

    #[test]
    fn lines_are_broken_between_words() {
        let wrapped = |text: &str, indent| Screen::default().wrapped(text, indent);
        let word = "0123456789".repeat(5);
        let text = format!("{word} a {word} b\nc");
        assert_eq!(wrapped(&text, 2), format!("{word} a\n  {word} b\n  c"));
        assert_eq!(wrapped("", 4), "");
        let hint = format!("a\n  {word} {word}");
        assert_eq!(wrapped(&hint, 2), format!("a\n    {word}\n    {word}"));
        let command = format!("`{word} {word} {word}`");
        assert_eq!(wrapped(&format!("a {command}"), 2), format!("a\n  {command}"));
        assert_eq!(Screen::default().bad("x"), "x");
        let terminal = Screen { has_colours: true, columns: Some(5) };
        assert_eq!(terminal.wrap_prose("abc def\n  ab cd"), "abc\ndef\n  ab cd");
        assert_eq!(terminal.wrap_rows("a: b cd\nabcd e", 3), "a: b\n   cd\nabcd\ne");
        assert_eq!(terminal.clipped("abcd", 1), "abcd");
        assert_eq!(terminal.clipped("abcde", 1), "a...");
        assert_eq!(terminal.clipped("äöüäö", 1), "ä...");
        assert_eq!(terminal.clipped("abcde", 9), "...");
        assert_eq!(terminal.good("x"), "\x1b[1;32mx\x1b[0m");
    }
}
