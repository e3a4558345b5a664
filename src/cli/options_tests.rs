//! Generates the guide's list of options from the definition of the command line, and tests that
//! the checked-in page is up to date.

use std::fmt::Write;

use clap::{Arg, Command};

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/options.md");
const HEAD: &str = "\
# Options

Every option of `run` can be given on the command line, in the environment or in a YAML file
(`--config`), see [running.md](running.md#options). This page is written by a test, from what
`--help` says.
";

/// Formats text as a single-line Markdown table cell.
fn cell(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").replace('|', "\\|").replace('<', "&lt;")
}

fn row(text: &mut String, option: &Arg) {
    let Some(long) = option.get_long() else {
        return;
    };
    let help = option.get_help().or(option.get_long_help());
    let help = help.map(ToString::to_string).unwrap_or_default();
    let variable = option.get_env().and_then(|name| name.to_str());
    let variable = variable.map_or_else(String::new, |name| format!("`{name}`"));
    let defaults = option.get_default_values().iter();
    let defaults = defaults.filter_map(|value| value.to_str());
    let defaults = defaults.filter(|value| !value.is_empty() && *value != "false");
    let defaults: Vec<String> = defaults.map(|value| format!("`{value}`")).collect();
    let (help, defaults) = (cell(&help), defaults.join(", "));
    writeln!(text, "| `--{long}` | {help} | {defaults} | {variable} |").unwrap();
}

fn section(text: &mut String, name: &str, command: &Command) {
    let about = command.get_about().map(ToString::to_string);
    writeln!(text, "\n## {name}\n\n{}\n", about.unwrap_or_default()).unwrap();
    // `config` would repeat all options of `run`.
    let is_listed = |option: &&Arg| name != "config" || option.get_env().is_none();
    let options = command
        .get_arguments()
        .filter(is_listed)
        .filter(|option| !option.is_hide_set());
    let mut options = options
        .filter(|option| option.get_long().is_some_and(|long| long != "help"))
        .peekable();
    if options.peek().is_some() {
        writeln!(
            text,
            "| option | meaning | default | environment |\n| --- | --- | --- | --- |"
        )
        .unwrap();
        options.for_each(|option| row(text, option));
    }
    for inner in command
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set())
    {
        if inner.get_name() != "help" {
            section(text, &format!("{name} {}", inner.get_name()), inner);
        }
    }
}

#[test]
fn the_guide_lists_the_options() {
    let mut text = HEAD.to_owned();
    for command in super::command().get_subcommands() {
        if !command.is_hide_set() && command.get_name() != "help" {
            section(&mut text, command.get_name(), command);
        }
    }
    let is = std::fs::read_to_string(GUIDE).unwrap_or_default();
    if std::env::var_os("ETCD_SYNCER_REWRITE").is_some() {
        std::fs::write(GUIDE, &text).unwrap();
        return;
    }
    assert!(
        is == text,
        "{GUIDE} is out of date: run this test with ETCD_SYNCER_REWRITE=1"
    );
}
