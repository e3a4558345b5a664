//! A shell command that a message suggests to the operator: a program and its arguments, quoted
//! when printed. Pure.

use std::fmt;

use itertools::Itertools as _;

use super::escape::shell_word;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Primary,
    Standby,
}

/// The connection options that a command still needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// etcdctl's options for one cluster.
    Cluster(Side),
    /// etcdctl's options for the primary, and the name and peer URLs of the learner.
    NewLearner,
    /// The `--primary-*` options.
    Primary,
    /// The `--standby-*` options and `--stream`.
    Stream,
    /// Both `Primary` and `Stream`.
    StreamAndPrimary,
}

/// A suggested command. The constructors accept only literals, which are split at spaces. Every
/// other value goes through [`Self::arg`] or [`Self::option`], and remains a single argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    program: &'static str,
    args: Vec<String>,
    target: Option<Target>,
    needs_root: bool,
}

impl Command {
    fn new(program: &'static str, words: &'static str, target: Option<Target>) -> Self {
        Self {
            program,
            args: words.split(' ').map(str::to_owned).collect(),
            target,
            needs_root: false,
        }
    }

    pub fn etcdctl(side: Side, words: &'static str) -> Self {
        Self::new("etcdctl", words, Some(Target::Cluster(side)))
    }

    pub fn etcdutl(words: &'static str) -> Self {
        Self::new("etcdutl", words, None)
    }

    pub fn kubectl(words: &'static str) -> Self {
        Self::new("kubectl", words, None)
    }

    /// The same command of etcdutl for etcd 3.4, where it is a part of etcdctl.
    #[must_use]
    pub fn without_etcdutl(self) -> Self {
        Self { program: "etcdctl", ..self }
    }

    /// The etcdctl command that adds this stream's learner to the primary.
    pub fn add_learner() -> Self {
        Self::new("etcdctl", "member add --learner", Some(Target::NewLearner))
    }

    pub fn syncer(words: &'static str) -> Self {
        let target = match words.split(' ').next() {
            Some("detach" | "seed" | "undo") => Some(Target::Primary),
            Some("adopt-keys" | "allow-deletions" | "replay" | "resync") => Some(Target::Stream),
            Some("attach" | "check" | "promote" | "rejoin" | "remove" | "run" | "switch") => {
                Some(Target::StreamAndPrimary)
            }
            _ => None,
        };
        Self::new("etcd-syncer", words, target)
    }

    /// True for `etcd-syncer promote` and `switch`.
    pub fn is_promotion(&self) -> bool {
        ["promote", "switch"].contains(&self.args[0].as_str())
    }

    /// True for an `etcd-syncer promote` that does not say whether to freeze the old primary.
    pub fn lacks_fence_option(&self) -> bool {
        let has = |start: &str| self.args.iter().any(|arg| arg.starts_with(start));
        self.args[0] == "promote" && !has("--fence-primary") && !has("--abort")
    }

    /// Names the standby's site, in a command that has a direction.
    #[must_use]
    pub fn for_standby_site(self, site: &str) -> Self {
        let has = |start: &str| self.args.iter().any(|arg| arg.starts_with(start));
        let has_direction =
            ["attach", "promote", "seed", "switch"].contains(&self.args[0].as_str());
        if has_direction && !has("--to=") { self.option("to", site) } else { self }
    }

    /// Makes an etcdctl command log in as root, even if etcd-syncer logs in with a certificate.
    #[must_use]
    pub fn as_root(mut self) -> Self {
        self.needs_root = true;
        self
    }

    pub fn needs_root(&self) -> bool {
        self.needs_root
    }

    #[must_use]
    pub fn arg(mut self, value: impl ToString) -> Self {
        self.args.push(value.to_string());
        self
    }

    /// The program and its arguments, unquoted.
    pub fn words(&self) -> impl Iterator<Item = &str> {
        [self.program].into_iter().chain(self.args.iter().map(String::as_str))
    }

    /// Appends `--name=value`.
    #[must_use]
    pub fn option(self, name: &'static str, value: impl fmt::Display) -> Self {
        self.arg(format!("--{name}={value}"))
    }

    /// Appends untrusted arguments, preceded by `--` if one of them could be parsed as an option.
    pub fn names<const N: usize>(mut self, names: [&str; N]) -> Self {
        if names.iter().any(|name| name.starts_with('-')) {
            self.args.push("--".to_owned());
        }
        self.args.extend(names.map(str::to_owned));
        self
    }

    /// The connection options that are still missing, or `None` if the command is complete.
    pub fn target(&self) -> Option<Target> {
        self.target
    }

    /// Completes the command with the connection options for its target.
    #[must_use]
    pub fn connected(mut self, options: Vec<String>) -> Self {
        let at = match self.target.take() {
            Some(Target::Cluster(_) | Target::NewLearner) => 0,
            Some(Target::Primary | Target::Stream | Target::StreamAndPrimary) | None => {
                self.args.len()
            }
        };
        self.args.splice(at..at, options);
        self
    }
}

/// Without connection options, etcdctl would connect to whichever member runs on the local host. A
/// placeholder endpoint makes it fail instead.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let args = self.args.iter().map(|arg| quoted(arg));
        let placeholder = match self.target {
            Some(Target::Cluster(Side::Standby)) => " --endpoints=STANDBY",
            Some(Target::Cluster(_) | Target::NewLearner) => " --endpoints=PRIMARY",
            Some(Target::Primary | Target::Stream | Target::StreamAndPrimary) | None => "",
        };
        write!(f, "{}{placeholder} {}", self.program, args.format(" "))
    }
}

impl serde::Serialize for Command {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Quotes only the value of an option, which is easier to read.
fn quoted(arg: &str) -> String {
    match arg.split_once('=').filter(|_| arg.starts_with("--")) {
        Some((name, value)) => format!("{}={}", shell_word(name), shell_word(value)),
        None => shell_word(arg),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_passes_each_value_as_one_argument() {
        for value in ["", "a b", "--x; touch y=$(z)", "`it's`\n\u{1b}", "-h"] {
            let command = Command::syncer("dump").option("file", value).names([value]);
            let script = format!("etcd-syncer() {{ printf '<%s>' \"$@\"; }}; {command}");
            let mut shell = std::process::Command::new("bash");
            let printed = shell.args(["-c", &script]).output().unwrap().stdout;
            let separator = if value.starts_with('-') { "<-->" } else { "" };
            assert_eq!(
                String::from_utf8_lossy(&printed),
                format!("<dump><--file={value}>{separator}<{value}>")
            );
        }
    }
}
