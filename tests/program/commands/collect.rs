//! Extracts the command lines from etcd-syncer's messages and documentation, so that the other
//! modules of this directory can run them.

use std::fmt;
use std::fs;

use anyhow::Result;
use etcd_syncer_base::text::{Command, Side};
use etcd_syncer_harness::repository;
use etcd_syncer_harness::sources::sources;

use super::shape::{self, Shape};

/// A command that appears in a message or in the documentation, joined into one line.
#[derive(Debug)]
pub(super) struct DocumentedCommand {
    pub(super) text: String,
    pub(super) shape: Shape,
    /// Set if etcd-syncer builds the command at run time and adds connection options to it.
    pub(super) built: Option<Command>,
    /// The file in which the command appears.
    pub(super) place: String,
}

/// Collects the commands from the string literals in `src` and from the documentation.
pub(super) fn commands() -> Result<Vec<DocumentedCommand>> {
    let mut documented = Vec::new();
    for source in sources("src") {
        let place = source.path.display().to_string();
        let lines = source.program().into_iter();
        let code: String = lines.flat_map(|(_, line)| [line, "\n"]).collect();
        let texts = literals(&code);
        let mentioned = texts.iter().flat_map(|(_, text)| in_message(text));
        documented.extend(mentioned.filter_map(|text| DocumentedCommand::new(text, &place)));
        documented.extend(built(&texts).into_iter().filter_map(|command| {
            let documented =
                DocumentedCommand::new(command.clone().connected(Vec::new()).to_string(), &place)?;
            let built = Some(command);
            Some(DocumentedCommand { built, ..documented })
        }));
    }
    for (place, page) in pages()? {
        let texts = on_page(&page).into_iter();
        documented.extend(texts.filter_map(|text| DocumentedCommand::new(text, &place)));
    }
    Ok(documented)
}

impl DocumentedCommand {
    /// Returns `None` if the text is not a command.
    fn new(text: String, place: &str) -> Option<Self> {
        Some(Self { shape: Shape::of(&text)?, text, built: None, place: place.to_owned() })
    }
}

impl fmt::Display for DocumentedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.text, self.place)
    }
}

/// Reconstructs the commands that the code builds with `Command`, including their `.option` calls.
fn built(literals: &[(&str, String)]) -> Vec<Command> {
    let mut commands = Vec::new();
    for (before, text) in literals {
        let (before, words) = (before.trim_end(), &*text.clone().leak());
        let call = before.rsplit_once('(').map_or(before, |(call, _)| call);
        // The advice on the roles builds its commands with `command_to`.
        if before.ends_with("Command::syncer(") || before.ends_with("self.command_to(") {
            commands.push(Command::syncer(words));
        } else if before.ends_with("Command::etcdutl(") {
            commands.push(Command::etcdutl(words));
        } else if call.ends_with("etcdctl") && !before.ends_with("),") {
            // The side does not matter: the tests use one cluster for both.
            commands.push(Command::etcdctl(Side::Standby, words));
        } else if before.ends_with("\"etcdctl\",") {
            commands.push(Command::add_learner());
        } else if before.ends_with(".option(")
            // A method of `Command` continues no earlier command.
            && !before.ends_with("self.option(")
            && let Some(last) = commands.pop()
        {
            commands.push(last.option(words, "VALUE"));
        }
    }
    commands
}

/// Returns the unescaped string literals of Rust code, each with the line of code that precedes it.
fn literals(code: &str) -> Vec<(&str, String)> {
    let mut literals = Vec::new();
    let mut rest = code;
    while let Some(at) = rest.find(['"', '\'', '/']) {
        let (found, after) = rest[at..].split_at(1);
        rest = match found {
            "/" if after.starts_with('/') => after.trim_start_matches(|c| c != '\n'),
            // A quote inside a character literal does not start a string.
            "'" if after.starts_with("\"'") => &after[2..],
            "'" if after.starts_with("\\") => &after[2..],
            "\"" => {
                let (literal, after) = literal(after);
                let before = &code[..code.len() - rest.len() + at];
                let line = before.trim_end().rsplit('\n').next().unwrap_or(before);
                literals.push((line, literal));
                after
            }
            _ => after,
        };
    }
    literals
}

/// Parses a string literal after its opening quote. Returns its text and the remaining code.
fn literal(code: &str) -> (String, &str) {
    let mut text = String::new();
    let mut rest = code;
    while let Some(at) = rest.find(['"', '\\']) {
        text += &rest[..at];
        let after = &rest[at + 1..];
        if rest[at..].starts_with('"') {
            return (text, after);
        }
        rest = match after.chars().next() {
            Some('\n') => after.trim_start(),
            Some('n') => {
                text.push('\n');
                &after[1..]
            }
            Some(escaped) => {
                text.push(escaped);
                &after[escaped.len_utf8()..]
            }
            None => after,
        };
    }
    panic!("unterminated string: {code:.80}");
}

/// Finds commands between backticks, and on lines of their own as in the examples of `--help`.
fn in_message(text: &str) -> Vec<String> {
    let parts = text.split('`').enumerate();
    let parts = parts.flat_map(|(number, part)| match number % 2 {
        0 => on_lines(part),
        _ => vec![in_one_line(part)],
    });
    parts.collect()
}

/// Finds commands in the code blocks and code spans of a Markdown page. Skips shown output,
/// whose commands are collected from the messages.
fn on_page(page: &str) -> Vec<String> {
    let (mut code, mut prose) = (String::new(), String::new());
    let mut is_code = false;
    let mut is_output = false;
    for line in page.lines() {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        let text = match is_code || line.starts_with("    ") {
            true => &mut code,
            false => &mut prose,
        };
        if is_fence {
            is_output = matches!(line.trim(), "```text" | "```console");
        } else if !is_output {
            *text += line;
            *text += "\n";
        }
    }
    let spans = prose.split('`').skip(1).step_by(2);
    on_lines(&code).into_iter().chain(spans.map(in_one_line)).collect()
}

/// Returns the lines that start with etcdctl, etcdutl or etcd-syncer, with continuation lines
/// joined.
pub(crate) fn on_lines(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", " ");
    let is_command = |line: &&str| {
        let program = line.split_whitespace().next().unwrap_or_default();
        shape::program(program).is_some()
    };
    text.lines().filter(is_command).map(in_one_line).collect()
}

fn in_one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the path and text of the README, and of each Markdown or YAML file under `deploy` and
/// `docs`.
pub(crate) fn pages() -> Result<Vec<(String, String)>> {
    let root = repository();
    let mut left = ["README.md", "CHANGELOG.md", "SECURITY.md", "deploy", "docs"]
        .map(|name| root.join(name))
        .to_vec();
    let mut pages = Vec::new();
    while let Some(path) = left.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                left.push(entry?.path());
            }
        } else if path.extension().is_some_and(|kind| kind == "md" || kind == "yaml") {
            let name = path.strip_prefix(root)?.display().to_string();
            pages.push((name, fs::read_to_string(&path)?));
        }
    }
    Ok(pages)
}

#[test]
fn commands_are_found_in_every_form() {
    let code = "let q = '\"'; let e = '\\''; // \"`etcdctl no`\"\n\
                fail(\"run `etcdctl alarm \\\n        disarm`, \\\"now\\\"\");\n\
                const E: &str = \"\\\nExample:\\n  etcd-syncer run \\\\\n    --config=x\";\n";
    let found: Vec<String> = literals(code).iter().flat_map(|(_, text)| in_message(text)).collect();
    assert_eq!(found, ["etcdctl alarm disarm", "etcd-syncer run --config=x"]);

    let code = "f(Command::etcdctl(side, \"member remove\").arg(\"x\"));\n\
                Command::syncer(\n\"detach\")\n.option(\"member\", id)";
    let found = built(&literals(code));
    assert_eq!(
        Vec::from_iter(found.iter().map(ToString::to_string)),
        ["etcdctl --endpoints=STANDBY member remove", "etcd-syncer detach --member=VALUE"]
    );

    let page = "Run `etcdctl member\nlist`:\n\n   ```sh\n   bin/etcd-syncer run \\\n     \
                --config x\n   ```\n\netcdctl is a program\n\n    etcdctl defrag\n";
    assert_eq!(
        on_page(page),
        ["bin/etcd-syncer run --config x", "etcdctl defrag", "etcdctl member list"]
    );
}
