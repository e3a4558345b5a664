//! Generates the manual's list of options from the definition of the command line, and tests that
//! the checked-in page is up to date.

use std::collections::BTreeSet;
use std::fmt::Write;

use clap::{Arg, Args, Command};
use etcd_syncer_config::{
    ArchiveUrl, EnsembleArgs, FenceArgs, HookArgs, PrimaryArgs, RunArgs, SourceName, StandbyArgs,
    StreamArgs, StreamName, TlsArgs,
};
use etcd_syncer_history::cli::options::{KeyArgs, ReaderArgs, TargetArgs};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/options.md");
const HEAD: &str = "\
# Options

Each command's own options, followed by those that several commands share. An option marked * exists
only as a flag. Every other can also be [set in the file or the environment](configuration.md). The
page is generated from `--help-all`.

Wherever a command has them, `--dry-run` runs the checks but changes nothing, `--yes` or `-y` skips
the prompt for confirmation, and `--json` prints the result as JSON. A command with one cluster also
accepts [etcdctl's options](configuration.md#etcdctls-options-and-variables).
";
/// The options that `HEAD` describes.
const COMMON: [&str; 3] = ["dry-run", "yes", "json"];

/// Options that several commands share, and that the page lists once.
struct Group {
    title: &'static str,
    options: Vec<Arg>,
}

impl Group {
    fn is_taken_by(&self, command: &Command) -> bool {
        let shown = || command.get_arguments().filter(|own| !own.is_hide_set());
        let mut options = self.options.iter().filter(|option| !option.is_hide_set());
        options.all(|option| shown().any(|own| is_same(own, option)))
    }

    fn contains(&self, option: &Arg) -> bool {
        self.options.iter().any(|own| is_same(own, option))
    }

    fn link(&self) -> String {
        let anchor = self.title.to_lowercase().replace(' ', "-");
        format!("[{}](#{anchor})", self.title)
    }
}

fn is_same(option: &Arg, other: &Arg) -> bool {
    option.get_long() == other.get_long() && option.get_env() == other.get_env()
}

fn options_of<A: Args>() -> Vec<Arg> {
    let command = A::augment_args(Command::new("group"));
    command.get_arguments().cloned().collect()
}

/// Each option belongs to the first group that contains it.
fn groups() -> Vec<Group> {
    let of_run = |headings: &[&str]| {
        let mut options = options_of::<RunArgs>();
        options.retain(|option| {
            option.get_help_heading().is_some_and(|heading| headings.contains(&heading))
        });
        options
    };
    let mut groups: Vec<Group> = Vec::new();
    for (title, mut options) in [
        ("TLS version", options_of::<TlsArgs>()),
        ("Primary connection", options_of::<PrimaryArgs>()),
        ("Standby connection", options_of::<StandbyArgs>()),
        ("Stream name", options_of::<StreamName>()),
        ("Scope and batches", options_of::<StreamArgs>()),
        ("Source", options_of::<SourceName>()),
        ("Learner", of_run(&["Primary"])),
        ("Limits", of_run(&["Limits"])),
        ("Process", of_run(&[super::PROCESS])),
        ("ZooKeeper connection", options_of::<EnsembleArgs>()),
        ("ZooKeeper replication", of_run(&["ZooKeeper"])),
        ("Moving clients", options_of::<HookArgs>()),
        ("Fencing", options_of::<FenceArgs>()),
        ("Archive URL", options_of::<ArchiveUrl>()),
        ("Archiving", of_run(&["Archive"])),
        ("Reading", options_of::<ReaderArgs>()),
        ("Past state", options_of::<TargetArgs>()),
        ("Keys", options_of::<KeyArgs>()),
    ] {
        options.retain(|option| !groups.iter().any(|group| group.contains(option)));
        groups.push(Group { title, options });
    }
    groups
}

/// Formats text as a single-line Markdown table cell.
fn cell(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").replace('|', "\\|").replace('<', "&lt;")
}

fn row(text: &mut String, option: &Arg) {
    let name = if let Some(long) = option.get_long() {
        format!("--{long}")
    } else {
        let value_name = option.get_value_names().and_then(<[_]>::first);
        value_name.map_or(option.get_id().as_str(), |name| name.as_str()).to_uppercase()
    };
    let help =
        option.get_help().or(option.get_long_help()).map(ToString::to_string).unwrap_or_default();
    let variable = format!("ETCD_SYNCER_{}", name.trim_start_matches('-').replace('-', "_"));
    let mark = option.get_env().map_or("*", |actual| {
        assert_eq!(actual.to_str(), Some(&*variable.to_uppercase()));
        ""
    });
    let defaults: Vec<String> = option
        .get_default_values()
        .iter()
        .filter_map(|value| value.to_str())
        .filter(|value| !value.is_empty() && *value != "false")
        .map(|value| format!("`{value}`"))
        .collect();
    let mut help = cell(&help);
    if !defaults.is_empty() {
        write!(help, " [default: {}]", defaults.join(", ")).unwrap();
    }
    writeln!(text, "| `{name}`{mark} | {help} |").unwrap();
}

fn is_retired(option: &Arg) -> bool {
    option.get_help_heading() == Some("Retired")
}

/// An option whose row the page already has is only named.
fn table<'a>(text: &mut String, options: impl Iterator<Item = &'a Arg>) {
    let is_listed = |option: &&Arg| {
        !option.is_hide_set()
            && !matches!(option.get_long(), Some("help" | "help-all"))
            && !is_retired(option)
    };
    let mut rows = String::new();
    let mut repeated = Vec::new();
    for option in options.filter(is_listed) {
        let mut line = String::new();
        row(&mut line, option);
        let is_common = option.get_long().is_some_and(|name| COMMON.contains(&name));
        if is_common || text.contains(&line) {
            repeated.extend(line.split(' ').nth(1).map(str::to_owned));
        } else {
            rows += &line;
        }
    }
    if !rows.is_empty() {
        write!(text, "\n| option | meaning |\n| --- | --- |\n{rows}").unwrap();
    }
    if !repeated.is_empty() {
        writeln!(text, "\nAs above: {}.", repeated.join(", ")).unwrap();
    }
}

fn sections(text: &mut String, prefix: &str, parent: &Command, groups: &[Group]) {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = format!("{prefix}{}", command.get_name());
        let about = command.get_about().map(ToString::to_string);
        writeln!(text, "\n### {name}\n\n{}.", about.unwrap_or_default()).unwrap();
        let taken: Vec<&Group> = groups.iter().filter(|group| group.is_taken_by(command)).collect();
        let is_own = |option: &&Arg| !taken.iter().any(|group| group.contains(option));
        table(text, command.get_arguments().filter(is_own));
        if !taken.is_empty() {
            let links: Vec<String> = taken.iter().map(|group| group.link()).collect();
            writeln!(text, "\nShared options: {}.", links.join(", ")).unwrap();
        }
        sections(text, &format!("{name} "), command, groups);
    }
}

fn page() -> String {
    let program = super::command();
    let groups = groups();
    let mut text = format!("{HEAD}\n## Commands\n\nEvery command accepts:\n");
    table(&mut text, program.get_arguments());
    sections(&mut text, "", &program, &groups);
    text += "\n## Shared options\n";
    for group in &groups {
        writeln!(text, "\n### {}", group.title).unwrap();
        table(&mut text, group.options.iter());
    }
    text
}

#[test]
fn the_manual_lists_the_retired_options() {
    let program = super::command();
    let options = program.get_subcommands().flat_map(Command::get_arguments);
    let retired: BTreeSet<String> = options
        .filter(|option| is_retired(option) && !option.is_hide_set())
        .filter_map(Arg::get_long)
        .map(|name| format!("`--{name}`"))
        .collect();
    let retired = Vec::from_iter(retired).join(", ");
    let page =
        std::fs::read_to_string(PAGE.replace("reference/options", "reference/configuration"));
    assert!(page.unwrap().contains(&retired), "{retired}");
}

#[test]
fn every_group_is_shared_and_listed_once() {
    let program = super::command();
    let page = page();
    let (_, shared) = page.split_once("## Shared options").unwrap();
    let rows: Vec<&str> = shared.lines().filter(|line| line.starts_with("| `")).collect();
    assert_eq!(rows.iter().collect::<BTreeSet<_>>().len(), rows.len());
    for group in groups() {
        let commands = program.get_subcommands().filter(|command| group.is_taken_by(command));
        assert!(!group.options.is_empty() && commands.count() > 1, "{}", group.title);
    }
    assert_eq!(page.matches("| `--standby-cacert` |").count(), 1);
}

#[test]
fn the_guide_lists_the_options() {
    let text = page();
    if std::env::var_os("ETCD_SYNCER_REWRITE").is_some() {
        std::fs::write(PAGE, &text).unwrap();
        return;
    }
    assert!(
        std::fs::read_to_string(PAGE).unwrap_or_default() == text,
        "{PAGE} is out of date: run this test with ETCD_SYNCER_REWRITE=1"
    );
}
