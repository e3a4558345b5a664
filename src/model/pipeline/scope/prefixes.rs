//! The prefixes that define a scope, as parsed from the options and stored in the checkpoint. Pure.

use std::fmt;

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::shell_word;
use itertools::{Itertools as _, chain};

use super::prefix_syntax;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prefixes {
    /// Keys with one of these prefixes are replicated. If the list is empty, all keys are.
    pub include: Vec<Bytes>,
    /// Keys with one of these prefixes are not replicated, even if they are included.
    pub exclude: Vec<Bytes>,
    /// The prefixes that are renamed on the standby.
    pub rewrite: Vec<Rewrite>,
    pub mode: Mode,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The stream owns every standby key in scope.
    #[default]
    Exclusive,
    /// Other clients also write standby keys in scope.
    Shared,
    /// Like `Shared`, but a prefix is a node and its descendants: `/a` does not cover `/ab`.
    ZooKeeper,
}

/// The properties of a mode. Code outside `source/` reads these instead of matching on the mode.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "a row of a table")]
pub struct ModeTraits {
    /// Other clients also write standby keys in scope.
    pub is_shared: bool,
    /// A prefix is a node of a tree, and covers that node and its descendants.
    pub has_node_paths: bool,
    /// The source compares its whole scope at each start, so the prefixes may change.
    pub allows_rescope: bool,
    /// The source reads the values of damaged keys again when the audit reports them.
    pub source_repairs_keys: bool,
    /// Set if the primary is not an etcd cluster.
    pub foreign_primary: Option<ForeignPrimary>,
    /// The options that include and exclude prefixes, and the flags that follow them.
    options: (&'static str, &'static str, &'static str),
}

/// A primary that is not etcd. It has no revisions, snapshots, leases or users, so its stream
/// cannot be promoted, resynced or compared at a revision.
#[derive(Clone, Copy, Debug)]
pub struct ForeignPrimary {
    /// The product's name, for messages.
    pub name: &'static str,
    /// The option that replaces `--primary-endpoints`.
    pub servers_option: &'static str,
}

impl Mode {
    pub fn traits(self) -> ModeTraits {
        let exclusive = ModeTraits {
            is_shared: false,
            has_node_paths: false,
            allows_rescope: false,
            source_repairs_keys: false,
            foreign_primary: None,
            options: (INCLUDE, EXCLUDE, ""),
        };
        match self {
            Self::Exclusive => exclusive,
            Self::Shared => ModeTraits {
                is_shared: true,
                options: (INCLUDE, EXCLUDE, " --shared"),
                ..exclusive
            },
            Self::ZooKeeper => ModeTraits {
                is_shared: true,
                has_node_paths: true,
                allows_rescope: true,
                source_repairs_keys: true,
                foreign_primary: Some(ForeignPrimary {
                    name: "ZooKeeper",
                    servers_option: "zookeeper-servers",
                }),
                options: ("zookeeper-prefix", "zookeeper-exclude-prefix", ""),
            },
        }
    }

    pub fn is_shared(self) -> bool {
        self.traits().is_shared
    }

    /// The keys that a prefix covers.
    pub(super) fn region(self, prefix: &Bytes) -> Vec<KeyRange> {
        if !self.traits().has_node_paths || prefix == "/" {
            return vec![starting_with(prefix)];
        }
        let below = [prefix.as_ref(), b"/"].concat().into();
        vec![KeyRange::single(prefix), KeyRange::prefix(&below)]
    }
}

/// Replaces one key prefix with another.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rewrite {
    /// The prefix on the primary. An empty prefix matches all keys.
    pub from: Bytes,
    /// The prefix that replaces it on the standby.
    pub to: Bytes,
}

pub(super) const INCLUDE: &str = "include-prefix";
pub(super) const EXCLUDE: &str = "exclude-prefix";
pub(super) const REWRITE: &str = "rewrite-prefix";

/// Parses the values of the three prefix options. An error contains the option, the value and the
/// reason.
pub fn parse(
    include: &[String],
    exclude: &[String],
    rewrite: &[String],
) -> Result<Prefixes, (&'static str, String, &'static str)> {
    let all = |option: &'static str, texts: &[String]| {
        let prefixes = texts.iter().map(|text| {
            let wrong = |why| (option, text.clone(), why);
            prefix_syntax::scope_prefix(text).map_err(wrong)
        });
        prefixes.collect::<Result<Vec<_>, _>>()
    };
    let rewrites = rewrite.iter().map(|text| {
        let wrong = |why| (REWRITE, text.clone(), why);
        let (from, to) = text
            .split_once('=')
            .ok_or_else(|| wrong("expected FROM=TO, such as app/=copy/app/"))?;
        Ok(Rewrite {
            from: prefix_syntax::scope_prefix(from).map_err(wrong)?,
            to: prefix_syntax::scope_prefix(to).map_err(wrong)?,
        })
    });
    Ok(Prefixes {
        include: all(INCLUDE, include)?,
        exclude: all(EXCLUDE, exclude)?,
        rewrite: rewrites.collect::<Result<_, _>>()?,
        mode: Mode::Exclusive,
    })
}

impl Prefixes {
    /// True if every key of an etcd primary is replicated, under whichever name.
    pub fn has_all_keys(&self) -> bool {
        self.moves_all_clients() && self.exclude.is_empty()
    }

    /// True if no client stays on the primary after a move. An excluded prefix only leaves out
    /// keys that are not worth replicating, whereas an included one selects a tenant.
    pub fn moves_all_clients(&self) -> bool {
        self.mode.traits().foreign_primary.is_none() && self.include.is_empty()
    }

    /// Sorts the prefixes, and drops those that are covered by others.
    pub(super) fn canonical(mut self) -> Self {
        for prefixes in [&mut self.include, &mut self.exclude] {
            prefixes.sort();
            let mut covered: Vec<KeyRange> = Vec::new();
            prefixes.retain(|prefix| {
                let is_new = !covered.iter().any(|range| range.contains(prefix));
                covered.extend(self.mode.region(prefix));
                is_new
            });
        }
        self.rewrite.sort();
        self
    }
}

/// Formats the prefixes as command-line options.
impl fmt::Display for Prefixes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (include, exclude, suffix) = self.mode.traits().options;
        let includes = self.include.iter().map(|prefix| (include, prefix_syntax::show(prefix)));
        let excludes = self.exclude.iter().map(|prefix| (exclude, prefix_syntax::show(prefix)));
        let rewrites = self.rewrite.iter().map(|rewrite| (REWRITE, rewrite.to_string()));
        let options = chain!(includes, excludes, rewrites)
            .map(|(option, value)| format!("--{option}={}", shell_word(&value)))
            .join(" ");
        if options.is_empty() {
            return write!(f, "every key{suffix}");
        }
        write!(f, "{options}{suffix}")
    }
}

impl fmt::Display for Rewrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", prefix_syntax::show(&self.from), prefix_syntax::show(&self.to))
    }
}

/// All keys that start with `prefix`. etcd has no empty key.
pub(super) fn starting_with(prefix: &Bytes) -> KeyRange {
    if prefix.is_empty() {
        KeyRange::from(Bytes::from_static(&[0]))
    } else {
        KeyRange::prefix(prefix)
    }
}
