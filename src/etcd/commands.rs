//! Adds this deployment's options to the commands in messages, so that they can be pasted. Pure.

use std::path::PathBuf;

use super::ids::MemberId;
use super::member::Member;
use super::version::Version;
use crate::text::shell_word;

/// The configured way to reach a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reached {
    /// Client URLs.
    pub endpoints: Vec<String>,
    /// Options and their values, as etcdctl names them.
    pub files: Vec<(&'static str, PathBuf)>,
    pub skips_verify: bool,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
}

/// The full form of each command. The default leaves commands unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands {
    standby: String,
    primary: String,
    /// The options that name the stream.
    stream: String,
    /// The same, and those that lead to the primary.
    both: String,
    add: String,
}

impl Reached {
    /// `etcdctl` with its connection options. It logs in as root: our own user may lack the role
    /// for members, users and, from etcd 3.7 on, alarms.
    #[must_use]
    pub fn etcdctl(&self) -> String {
        let user = self.user.as_ref().map_or("", |_| " --user=root");
        format!("etcdctl {}{user}", self.options(""))
    }

    /// The `--primary-*` options for this cluster.
    #[must_use]
    pub fn as_primary(&self) -> String {
        self.options("primary-") + &self.login("primary-")
    }

    /// The options that name a stream in this standby.
    #[must_use]
    pub fn as_standby(&self, stream: &str) -> String {
        let (options, login) = (self.options("standby-"), self.login("standby-"));
        format!("{options} --stream={stream}{login}")
    }

    /// The command that adds the learner of a stream.
    #[must_use]
    pub fn add_learner(&self, stream: &str, urls: &str) -> String {
        let (etcdctl, urls) = (self.etcdctl(), shell_word(urls));
        format!("{etcdctl} member add etcd-syncer-{stream} --learner --peer-urls={urls}")
    }

    /// The commands, in backticks, that replace a learner by a new one.
    #[must_use]
    pub fn add_again(&self, id: MemberId, stream: &str, urls: &str) -> String {
        let (etcdctl, add) = (self.etcdctl(), self.add_learner(stream, urls));
        format!("`{etcdctl} member remove {id}`, then `{add}`")
    }

    /// The commands, in backticks, after which a learner has exactly these URLs.
    #[must_use]
    pub fn set_urls(
        &self,
        release: Option<Version>,
        id: MemberId,
        stream: &str,
        urls: &str,
    ) -> String {
        if !release.is_some_and(updates_learners) {
            return self.add_again(id, stream, urls);
        }
        let (etcdctl, urls) = (self.etcdctl(), shell_word(urls));
        format!("`{etcdctl} member update {id} --peer-urls={urls}`")
    }

    /// The steps after which a learner has these URLs beside its own.
    #[must_use]
    pub fn add_urls(
        &self,
        release: Option<Version>,
        learner: &Member,
        stream: &str,
        urls: &str,
    ) -> String {
        let all = format!("{},{urls}", learner.peer_urls.join(","));
        let commands = self.set_urls(release, learner.id, stream, &all);
        if release.is_some_and(updates_learners) {
            return commands;
        }
        format!("{commands}, and start the replica again that the removal ends")
    }

    fn login(&self, side: &str) -> String {
        let user = self.user.iter().map(|user| ("user", shell_word(user)));
        let file = self.password_file.iter();
        let file = file.map(|file| ("password-file", shell_word(&file.display().to_string())));
        let options = user.chain(file);
        let options = options.map(|(option, value)| format!(" --{side}{option}={value}"));
        options.collect()
    }

    fn options(&self, side: &str) -> String {
        let endpoints = shell_word(&self.endpoints.join(","));
        let mut options = vec![format!("--{side}endpoints={endpoints}")];
        let files = self.files.iter();
        options.extend(files.map(|(option, file)| {
            let file = shell_word(&file.display().to_string());
            format!("--{side}{option}={file}")
        }));
        if self.skips_verify {
            options.push(format!("--{side}insecure-skip-tls-verify"));
        }
        options.join(" ")
    }
}

impl Commands {
    /// `url` is the learner's peer URL.
    #[must_use]
    pub fn new(standby: &Reached, primary: &Reached, stream: &str, url: &str) -> Self {
        let known = |reached: &Reached| match reached.endpoints.is_empty() {
            true => "etcdctl".to_owned(),
            false => reached.etcdctl(),
        };
        let etcdctl = known(primary);
        let mut both = standby.as_standby(stream);
        if !primary.endpoints.is_empty() {
            both = format!("{both} {}", primary.as_primary());
        }
        let url = shell_word(url);
        Self {
            both,
            standby: known(standby),
            add: format!("{etcdctl} member add etcd-syncer-{stream} --learner --peer-urls={url}"),
            primary: etcdctl,
            stream: standby.as_standby(stream),
        }
    }

    /// Expands every command between backticks.
    #[must_use]
    pub fn complete(&self, text: &str) -> String {
        if *self == Self::default() {
            return text.to_owned();
        }
        let parts = text.split('`').enumerate();
        let parts = parts.map(|(number, part)| match number % 2 {
            0 => part.to_owned(),
            _ => self.command(part),
        });
        parts.collect::<Vec<_>>().join("`")
    }

    fn command(&self, command: &str) -> String {
        let rest = command.strip_prefix("etcdctl ");
        match (command, rest) {
            ("etcd-syncer resync" | "etcd-syncer allow-deletions", _) => {
                format!("{command} {}", self.stream)
            }
            (
                "etcd-syncer promote"
                | "etcd-syncer switch"
                | "etcd-syncer switch --abort"
                | "etcd-syncer check --repair",
                _,
            ) => format!("{command} {}", self.both),
            ("etcdctl member add --learner", _) => self.add.clone(),
            (_, Some(rest)) if rest.starts_with("--endpoints") => command.to_owned(),
            (_, Some(rest)) if rest.starts_with("member ") => format!("{} {rest}", self.primary),
            (_, Some(rest)) => format!("{} {rest}", self.standby),
            (_, None) => command.to_owned(),
        }
    }
}

/// Other releases make a voter of a learner whose URLs are changed.
fn updates_learners(release: Version) -> bool {
    match release.line() {
        (3, 5) => release.patch >= 31,
        (3, 6) => release.patch >= 12,
        line => line >= (3, 7),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands() -> Commands {
        let standby = Reached {
            endpoints: vec!["https://a:2379".to_owned(), "https://b:2379".to_owned()],
            files: vec![("cacert", "/etc/my ca".into())],
            skips_verify: false,
            user: Some("us".to_owned()),
            password_file: Some("/word".into()),
        };
        let primary = Reached {
            endpoints: vec!["http://p:2379".to_owned()],
            ..Reached::default()
        };
        Commands::new(&standby, &primary, "s", "http://us:2390")
    }

    #[test]
    fn commands_can_be_pasted() {
        let etcdctl =
            "etcdctl --endpoints=https://a:2379,https://b:2379 --cacert='/etc/my ca' --user=root";
        for (said, typed) in [
            (
                "run `etcd-syncer resync`, then",
                "run `etcd-syncer resync --standby-endpoints=https://a:2379,https://b:2379 \
                 --standby-cacert='/etc/my ca' --stream=s --standby-user=us \
                 --standby-password-file=/word`, then"
                    .to_owned(),
            ),
            (
                "`etcdctl alarm disarm`",
                format!("`{etcdctl} alarm disarm`"),
            ),
            (
                "`etcdctl member add --learner`",
                "`etcdctl --endpoints=http://p:2379 member add etcd-syncer-s --learner \
                 --peer-urls=http://us:2390`"
                    .to_owned(),
            ),
            (
                "`etcdctl member remove abc`",
                "`etcdctl --endpoints=http://p:2379 member remove abc`".to_owned(),
            ),
            ("etcdctl alarm disarm", "etcdctl alarm disarm".to_owned()),
        ] {
            let completed = commands().complete(said);
            assert_eq!(completed, typed);
            assert_eq!(commands().complete(&completed), typed, "once more");
        }
    }
}
