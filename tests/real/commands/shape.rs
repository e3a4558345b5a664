//! A command without its values: the program, the subcommand and the options.

use std::collections::BTreeSet;
use std::fmt;

pub(super) const SYNCER: &str = "etcd-syncer";
const PROGRAMS: [&str; 3] = ["etcdctl", "etcdutl", SYNCER];

/// Subcommands that have subcommands.
const GROUPS: [&str; 8] = [
    "alarm", "auth", "dump", "endpoint", "member", "role", "snapshot", "user",
];

/// Options that only select a cluster or a stream.
const WHERE: [&str; 8] = [
    "--config",
    "--endpoints",
    "--primary-endpoints",
    "--primary-peer-urls",
    "--standby-endpoints",
    "--standby-peer-urls",
    "--stream",
    "--user",
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    pub(super) program: &'static str,
    pub(super) subcommand: String,
    pub(super) options: BTreeSet<String>,
}

/// The program that a word runs: its name, a path, or a variable in a format string.
pub(super) fn program(word: &str) -> Option<&'static str> {
    let name = word.rsplit('/').next().unwrap_or(word);
    let name = name.trim_matches(['{', '}']);
    PROGRAMS.into_iter().find(|program| *program == name)
}

impl Shape {
    /// None if the text does not begin with one of the programs and a subcommand.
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
        Some(Self {
            program,
            subcommand,
            options: options.map(str::to_owned).collect(),
        })
    }

    /// Whether a test of `other` covers this command. Pages may name a subcommand of etcdctl without its
    /// options. An option of etcd-syncer can be an action of its own, such as `switch --abort`, so there
    /// all must be the same.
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
        self.options
            .iter()
            .try_for_each(|option| write!(f, " {option}"))
    }
}

#[test]
fn values_do_not_count() {
    for (text, shape) in [
        (
            "etcdctl --endpoints \"$A\" --user=root member add us --learner --peer-urls=a",
            "etcdctl member add --learner --peer-urls",
        ),
        ("{etcdctl} member remove {id}", "etcdctl member remove"),
        ("etcdctl del --prefix -- --all", "etcdctl del --prefix"),
        (
            "bin/etcd-syncer seed {primary} seed.db > log",
            "etcd-syncer seed",
        ),
    ] {
        assert_eq!(
            Shape::of(text).map(|shape| shape.to_string()).as_deref(),
            Some(shape)
        );
    }
    for text in [
        "etcdctl",
        "etcd-syncer {} (commit {})",
        "etcd-syncer.yaml",
        "member list",
    ] {
        assert_eq!(Shape::of(text), None, "{text}");
    }
}
