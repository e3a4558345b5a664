//! Reduces a command to its program, subcommand and option names, without values. Commands are
//! compared in this form to decide whether a test covers them.

use std::collections::BTreeSet;
use std::fmt;

pub(super) const SYNCER: &str = "etcd-syncer";
const PROGRAMS: [&str; 3] = ["etcdctl", "etcdutl", SYNCER];

/// Subcommands that have subcommands of their own.
const GROUPS: [&str; 8] =
    ["alarm", "auth", "dump", "endpoint", "member", "role", "snapshot", "user"];

/// Options that only select a cluster or a stream, and are ignored in comparisons.
const WHERE: [&str; 9] = [
    "--config",
    "--endpoints",
    "--primary-endpoints",
    "--primary-peer-urls",
    "--standby-endpoints",
    "--standby-peer-urls",
    "--stream",
    "--to",
    "--user",
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    pub(super) program: &'static str,
    pub(super) subcommand: String,
    pub(super) options: BTreeSet<String>,
}

/// Recognizes a program by its name, by a path, or by a placeholder in a format string.
pub(super) fn program(word: &str) -> Option<&'static str> {
    let name = word.rsplit('/').next().unwrap_or(word);
    let name = name.trim_matches(['{', '}']);
    PROGRAMS.into_iter().find(|program| *program == name)
}

impl Shape {
    /// Returns `None` unless the text starts with a known program and a subcommand.
    pub(super) fn of(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace().peekable();
        let program = program(words.next()?)?;
        while let Some(option) = words.next_if(|word| word.starts_with("--")) {
            if !option.contains('=') {
                words.next();
            }
        }
        let is_name = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        let mut subcommand = words.next().filter(is_name)?.to_owned();
        if GROUPS.contains(&subcommand.as_str()) {
            subcommand = format!("{subcommand} {}", words.next().filter(is_name)?);
        }
        let words = words.take_while(|word| !["--", "|", ">", "&&"].contains(word));
        let options = words.filter(|word| word.starts_with('-'));
        let options = options.map(|option| option.split('=').next().unwrap_or(option));
        let options = options.filter(|option| !WHERE.contains(option));
        Some(Self { program, subcommand, options: options.map(str::to_owned).collect() })
    }

    /// Whether a test of `other` covers this command. The documentation may mention an etcdctl
    /// subcommand without its options. An option of etcd-syncer can be a separate action, such as
    /// `switch --abort`, so its options must match exactly.
    pub(super) fn is_covered_by(&self, other: &Self) -> bool {
        let is_same = (self.program, &self.subcommand) == (other.program, &other.subcommand);
        is_same
            && match self.program {
                SYNCER => self.options == other.options,
                _ => self.options.is_subset(&other.options),
            }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.program, self.subcommand)?;
        self.options.iter().try_for_each(|option| write!(f, " {option}"))
    }
}

#[test]
fn shape_ignores_values() {
    for (text, shape) in [
        (
            "etcdctl --endpoints \"$A\" --user=root member add us --learner --peer-urls=a",
            "etcdctl member add --learner --peer-urls",
        ),
        ("{etcdctl} member remove {id}", "etcdctl member remove"),
        ("etcdctl del --prefix -- --all", "etcdctl del --prefix"),
        ("bin/etcd-syncer seed {primary} seed.db > log", "etcd-syncer seed"),
    ] {
        assert_eq!(Shape::of(text).map(|shape| shape.to_string()).as_deref(), Some(shape));
    }
    for text in ["etcdctl", "etcd-syncer {} (commit {})", "etcd-syncer.yaml", "member list"] {
        assert_eq!(Shape::of(text), None, "{text}");
    }
}
