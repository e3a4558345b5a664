//! Adds this deployment's connection options to the etcdctl and etcd-syncer commands that messages
//! suggest, so that an operator can paste them. Pure.

use crate::topology::Topology;
use std::path::{Path, PathBuf};

use crate::etcd::ids::{ClusterId, MemberId};
use crate::etcd::member::Member;
use crate::etcd::version::Version;
use crate::text::{Command, Message, Side, Target, ToMessage, message};

/// The options of a named site whose flat names start with the role.
pub const SITE_CLIENT_OPTIONS: [&str; 9] = [
    "endpoints",
    "cacert",
    "cert",
    "key",
    "server-name",
    "insecure-skip-tls-verify",
    "user",
    "password-file",
    "peer-urls",
];
/// The options of a named site whose flat names start with the role only for the standby.
pub const SITE_PEER_OPTIONS: [&str; 5] = [
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-insecure-skip-tls-verify",
];

/// The options that have the same name and meaning in etcdctl, apart from the role.
pub const ETCDCTL_OPTIONS: [&str; 6] =
    ["endpoints", "cacert", "cert", "key", "insecure-skip-tls-verify", "user"];

/// The configured connection options of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionFlags {
    /// Client URLs.
    pub endpoints: Vec<String>,
    /// File options: each option's name in etcdctl, and its path.
    pub files: Vec<(&'static str, PathBuf)>,
    pub skips_verify: bool,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
    /// Options that only etcd-syncer has, each complete with its name and value.
    pub extra_options: Vec<String>,
    pub site: Option<NamedSite>,
    /// Set if the operator has named the cluster as for etcdctl, so that its variables apply.
    pub etcdctl_variables: Option<EtcdctlVariables>,
}

/// The names of the options whose values came from etcdctl's environment variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdctlVariables(pub Vec<&'static str>);

/// A cluster whose options belong to its name, whatever its role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedSite {
    pub name: String,
    /// The only place in which a command can find the site.
    pub file: ConfigFile,
    pub topology: Topology,
}

/// The options that any [`Target`] of a command may need. A cluster without endpoints is not
/// configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connections {
    pub standby: ConnectionFlags,
    pub primary: ConnectionFlags,
    pub stream: String,
    /// Suggest `promote` and `switch` for all streams.
    pub is_for_all_streams: bool,
    /// The learner's peer URLs, separated by commas.
    pub peer_urls: String,
    /// The value of `--fence-primary`, if the operator has set one.
    pub fence_primary: Option<bool>,
    pub config: Option<ConfigFile>,
}

/// The configuration file of this process, which replaces its options in a suggested command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigFile {
    pub path: PathBuf,
    /// The names of the options that a flag or a variable has set instead.
    pub overridden: Vec<String>,
}

/// `stream` for `--stream=green`.
fn option_name(option: &str) -> &str {
    let name = option.trim_start_matches('-');
    name.split_once('=').map_or(name, |(name, _)| name)
}

/// Replaces each option `--ROLE-NAME` of the primary or the standby in a message with the result of
/// `rename(ROLE, NAME)`, if there is one. Text between backticks is a command that was completed
/// earlier, and stays as it is.
pub fn with_renamed_options(
    message: &Message,
    rename: impl Fn(&str, &str) -> Option<String>,
) -> Message {
    let renamed = |word: &str| {
        let (role, rest) = word.strip_prefix("--")?.split_once('-')?;
        if !["primary", "standby"].contains(&role) {
            return None;
        }
        let name = rest.split(|c: char| !c.is_ascii_lowercase() && !"-*".contains(c)).next()?;
        Some(rename(role, name)? + &rest[name.len()..])
    };
    let outside_commands = |text: &str| {
        let mut is_command = false;
        let words = text.split_inclusive([' ', '(', '\'', '`']).map(|word| {
            let replaced = renamed(word).filter(|_| !is_command);
            is_command ^= word.ends_with('`');
            replaced.unwrap_or_else(|| word.to_owned())
        });
        words.collect()
    };
    message.map(outside_commands, |command| command)
}

impl ConfigFile {
    /// Adds this file to the command, and those of `options` that the file does not supply.
    pub fn complete(&self, command: Command, mut options: Vec<String>) -> Command {
        let names: Vec<String> =
            options.iter().map(|option| option_name(option).to_owned()).collect();
        // A user without a password file shows that the command needs the password's variable.
        let needs_variable = |name: &str| {
            let side = name.strip_suffix("user");
            side.is_some_and(|side| !names.contains(&format!("{side}password-file")))
        };
        options.retain(|option| {
            let name = option_name(option);
            let is_overridden = self.overridden.iter().any(|overridden| overridden == name);
            // A file has none of etcdctl's names.
            let is_of_etcdctl = ETCDCTL_OPTIONS.contains(&name);
            name == "all-streams" || is_overridden || is_of_etcdctl || needs_variable(name)
        });
        options.push(format!("--config={}", self.path.display()));
        command.connected(options)
    }
}

impl ConnectionFlags {
    pub fn topology(&self) -> Topology {
        self.site.as_ref().map_or(Topology::OneWay, |site| site.topology)
    }

    /// The path that an option of etcdctl, such as `cacert`, is set to.
    pub fn file(&self, option: &str) -> Option<&Path> {
        let (_, path) = self.files.iter().find(|(name, _)| *name == option)?;
        Some(path)
    }

    /// The site's name, or else the host and port of the first endpoint.
    pub fn host(&self) -> Option<String> {
        if let Some(site) = &self.site {
            return Some(site.name.clone());
        }
        Some(self.endpoints.first()?.rsplit('/').next()?.to_owned())
    }

    /// Names this cluster by its id and a host.
    pub fn name(&self, id: ClusterId) -> String {
        if let Some(site) = &self.site {
            return format!("{} ({id})", site.name);
        }
        let host = self.host().map(|host| format!(" ({host})"));
        format!("{id}{}", host.unwrap_or_default())
    }

    /// How this cluster becomes a standby, if it is an old primary.
    pub fn way_back(&self) -> Message {
        match &self.site {
            Some(site) => message!["run ", Command::syncer("rejoin").arg(&site.name)],
            None => "convert the configuration to sites, and rejoin it (runbook rejoin.md)".into(),
        }
    }

    /// The command that adds a stream's learner to the primary.
    pub fn add_learner(&self, stream: &str, urls: &str) -> Command {
        let add = Command::etcdctl(Side::Primary, "member add")
            .arg(format!("etcd-syncer-{stream}"))
            .arg("--learner");
        self.connect(add.option("peer-urls", urls))
    }

    /// The commands that remove a learner and add it again.
    pub fn add_again(&self, id: MemberId, stream: &str, urls: &str) -> Message {
        let remove = self.connect(Command::etcdctl(Side::Primary, "member remove").arg(id));
        message![remove, ", then ", self.add_learner(stream, urls)]
    }

    /// The commands that set a learner's peer URLs to `urls`: `member update` where the etcd
    /// version makes that safe, otherwise a removal and a new learner.
    pub fn set_urls(
        &self,
        version: Option<Version>,
        id: MemberId,
        stream: &str,
        urls: &str,
    ) -> Message {
        if !version.is_some_and(update_keeps_learner) {
            return self.add_again(id, stream, urls);
        }
        let update = Command::etcdctl(Side::Primary, "member update").arg(id);
        message![self.connect(update.option("peer-urls", urls))]
    }

    /// The commands that add `urls` to a learner's existing peer URLs.
    pub fn add_urls(
        &self,
        version: Option<Version>,
        learner: &Member,
        stream: &str,
        urls: &str,
    ) -> Message {
        let all = format!("{},{urls}", learner.peer_urls.join(","));
        let steps = self.set_urls(version, learner.id, stream, &all);
        if version.is_some_and(update_keeps_learner) {
            return steps;
        }
        message![steps, ", and restart the instance that exits when the learner is removed"]
    }

    /// Adds this cluster's options to an etcdctl command. If a user is configured, the command logs
    /// in as root: etcd-syncer's user may not be permitted to manage members, users and, since etcd
    /// 3.7, alarms.
    pub fn connect(&self, etcdctl: Command) -> Command {
        self.connect_as(Some("root"), etcdctl)
    }

    /// Like `connect`, but logs in as `user`, or not at all if that is None.
    pub fn connect_as(&self, user: Option<&str>, etcdctl: Command) -> Command {
        let mut options = self.options("");
        let user = user.filter(|_| self.user.is_some() || etcdctl.needs_root());
        options.extend(user.map(|user| format!("--user={user}")));
        etcdctl.connected(self.without_variables(options))
    }

    /// Removes the options that the operator's shell supplies. etcdctl rejects an option whose
    /// variable is set too.
    fn without_variables(&self, mut options: Vec<String>) -> Vec<String> {
        if let Some(EtcdctlVariables(names)) = &self.etcdctl_variables {
            options.retain(|option| !names.contains(&option_name(option)));
        }
        options
    }

    /// The options for an etcd-syncer command that connects to this cluster alone. If the operator
    /// has used etcdctl's names, only those names make the command read the same variables.
    fn for_single_cluster(&self, side: &str) -> Vec<String> {
        if self.etcdctl_variables.is_none() {
            return [self.options(side), self.login(side)].concat();
        }
        let mut options = self.options("");
        options.extend(self.user.iter().map(|user| format!("--user={user}")));
        options.extend(Self { user: None, ..self.clone() }.login(side));
        self.without_variables(options)
    }

    /// etcd-syncer's login options and other options that follow those for endpoints and TLS.
    fn login(&self, side: &str) -> Vec<String> {
        let user = self.user.iter().map(|user| format!("--{side}user={user}"));
        let file = self
            .password_file
            .iter()
            .map(|file| format!("--{side}password-file={}", file.display()));
        user.chain(file).chain(self.extra_options.iter().cloned()).collect()
    }

    /// The options for endpoints and TLS. A placeholder stands in for unknown endpoints.
    fn options(&self, side: &str) -> Vec<String> {
        let endpoints =
            if self.endpoints.is_empty() { "URL".to_owned() } else { self.endpoints.join(",") };
        let mut options = vec![format!("--{side}endpoints={endpoints}")];
        let files = self.files.iter();
        options.extend(files.map(|(name, file)| format!("--{side}{name}={}", file.display())));
        if self.skips_verify {
            options.push(format!("--{side}insecure-skip-tls-verify"));
        }
        options
    }
}

impl Connections {
    /// The client URLs of both clusters.
    pub fn endpoints(&self) -> Vec<String> {
        [&self.primary.endpoints[..], &self.standby.endpoints[..]].concat()
    }

    /// Adds connection options to each command in the message. With sites, also replaces the flat
    /// options that the text mentions, which such a file rejects.
    pub fn complete(&self, message: &(impl ToMessage + ?Sized)) -> Message {
        self.rename_options(&message.to_message()).map_commands(|command| self.connect(command))
    }

    /// The part of `complete` that is the same for all streams: it leaves the commands unchanged.
    pub fn rename_options(&self, message: &Message) -> Message {
        with_renamed_options(message, |role, option| {
            let cluster = if role == "primary" { &self.primary } else { &self.standby };
            let site = &cluster.site.as_ref()?.name;
            let is_of_site = [&SITE_CLIENT_OPTIONS[..], &SITE_PEER_OPTIONS, &["*"]]
                .iter()
                .any(|options| options.contains(&option));
            is_of_site.then(|| format!("sites.{site}.{option}"))
        })
    }

    /// How to make the leader send the snapshot that the standby waits for.
    pub fn snapshot_remedy(&self) -> Message {
        let Some(site) = &self.standby.site else {
            return "remove the learner, add it again, and restart etcd-syncer".into();
        };
        self.complete(&message!["run ", Command::syncer("rejoin").arg(&site.name)])
    }

    pub fn connect(&self, command: Command) -> Command {
        let primary =
            || [self.primary.options("primary-"), self.primary.login("primary-")].concat();
        let stream = || {
            let mut options = self.standby.options("standby-");
            options.push(format!("--stream={}", self.stream));
            options.extend(self.standby.login("standby-"));
            options
        };
        match command.target() {
            _ if *self == Self::default() => command,
            None => command,
            Some(Target::Cluster(Side::Primary)) => self.primary.connect(command),
            Some(Target::Cluster(Side::Standby)) => self.standby.connect(command),
            // Only a file with sites is known to have every option that `attach` needs.
            Some(Target::NewLearner) if self.standby.site.is_some() => {
                let mut attach = Command::syncer("attach");
                if self.peer_urls.contains(',') {
                    attach = attach.option("replica-peer-urls", &self.peer_urls);
                }
                self.connect(attach)
            }
            Some(Target::NewLearner) => self.primary.add_learner(&self.stream, &self.peer_urls),
            Some(Target::Primary) => {
                self.with_options(command, self.primary.for_single_cluster("primary-"))
            }
            Some(Target::Stream) if self.standby.etcdctl_variables.is_some() => {
                let mut options = self.standby.for_single_cluster("standby-");
                options.push(format!("--stream={}", self.stream));
                self.with_options(command, options)
            }
            Some(Target::Stream) => self.with_options(command, stream()),
            Some(Target::StreamAndPrimary) => {
                let mut options = stream();
                if self.is_for_all_streams && command.is_promotion() {
                    options.retain(|option| !option.starts_with("--stream="));
                    options.push("--all-streams".to_owned());
                }
                if !self.primary.endpoints.is_empty() {
                    options.extend(primary());
                }
                let fence = self.fence_primary.filter(|_| command.lacks_fence_option());
                options.extend(fence.map(|value| format!("--fence-primary={value}")));
                self.with_options(command, options)
            }
        }
    }

    fn with_options(&self, command: Command, options: Vec<String>) -> Command {
        let command = match &self.standby.site {
            Some(standby) => command.for_standby_site(&standby.name),
            None => command,
        };
        let site = self.standby.site.as_ref().or(self.primary.site.as_ref());
        match self.config.as_ref().or(site.map(|site| &site.file)) {
            Some(file) => file.complete(command, options),
            None => command.connected(options),
        }
    }

    /// The command that makes the replaced primary a standby. `None` without sites.
    pub fn rejoin_after_move(&self) -> Option<Command> {
        let replaced = self.primary.site.as_ref()?;
        Some(self.connect(Command::syncer("rejoin").arg(&replaced.name)))
    }
}

/// True if `member update` keeps a learner a learner. Other etcd versions turn it into a voter when
/// its URLs change.
pub fn update_keeps_learner(version: Version) -> bool {
    match version.major_minor() {
        (3, 5) => version.patch >= 31,
        (3, 6) => version.patch >= 12,
        line => line >= (3, 7),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connections() -> Connections {
        Connections {
            standby: ConnectionFlags {
                site: None,
                etcdctl_variables: None,
                endpoints: vec!["https://a:2379".to_owned(), "https://b:2379".to_owned()],
                files: vec![("cacert", "/etc/my ca".into())],
                skips_verify: false,
                user: Some("us".to_owned()),
                password_file: Some("/word".into()),
                extra_options: vec!["--standby-server-name=etcd".to_owned()],
            },
            primary: ConnectionFlags {
                endpoints: vec!["http://p:2379".to_owned()],
                ..ConnectionFlags::default()
            },
            stream: "s".to_owned(),
            is_for_all_streams: false,
            peer_urls: "http://us:2390".to_owned(),
            ..Connections::default()
        }
    }

    #[test]
    fn each_command_gets_the_options_of_its_target_once() {
        let stream = "--standby-endpoints=https://a:2379,https://b:2379 \
                      --standby-cacert='/etc/my ca' --stream=s --standby-user=us \
                      --standby-password-file=/word --standby-server-name=etcd";
        let primary = "etcdctl --endpoints=http://p:2379";
        let standby =
            "etcdctl --endpoints=https://a:2379,https://b:2379 --cacert='/etc/my ca' --user=root";
        for (command, typed) in [
            (Command::syncer("resync"), format!("etcd-syncer resync {stream}")),
            (
                Command::syncer("switch --abort"),
                format!("etcd-syncer switch --abort {stream} --primary-endpoints=http://p:2379"),
            ),
            (
                Command::etcdctl(Side::Primary, "auth disable").as_root(),
                format!("{primary} --user=root auth disable"),
            ),
            (Command::etcdctl(Side::Standby, "alarm disarm"), format!("{standby} alarm disarm")),
            (Command::etcdctl(Side::Primary, "alarm disarm"), format!("{primary} alarm disarm")),
            (
                Command::add_learner(),
                format!("{primary} member add etcd-syncer-s --learner --peer-urls=http://us:2390"),
            ),
        ] {
            let completed = connections().complete(&command);
            assert_eq!(*completed, format!("`{typed}`"));
            assert_eq!(connections().complete(&completed), completed);
        }
    }

    #[test]
    fn a_configuration_file_replaces_the_options_that_it_has() {
        let with = |change: fn(&mut ConfigFile)| {
            let mut file = ConfigFile { path: "/c".into(), ..ConfigFile::default() };
            change(&mut file);
            let connections = Connections { config: Some(file), ..connections() };
            let connections = Connections { fence_primary: Some(false), ..connections };
            connections.connect(Command::syncer("promote")).to_string().replace("etcd-syncer ", "")
        };
        assert_eq!(
            with(|file| file.overridden = vec!["fence-primary".into()]),
            "promote --fence-primary=false --config=/c"
        );
        assert_eq!(
            with(|file| file.overridden = vec!["standby-user".into(), "yes".into()]),
            "promote --standby-user=us --config=/c"
        );
    }

    #[test]
    fn with_sites_a_message_names_the_options_of_the_file() {
        let flat = "set --primary-user (--standby-peer-urls=auto), --primary-* and \
                    --standby-timeout; run `replay --standby-endpoints=URL` with --standby-cert.";
        let mut connections = connections();
        assert_eq!(&*connections.complete(flat), flat);
        [connections.primary.site, connections.standby.site] = ["paris", "berlin"].map(|name| {
            Some(NamedSite {
                topology: Topology::Pair,
                name: name.to_owned(),
                file: ConfigFile::default(),
            })
        });
        assert_eq!(
            &*connections.complete(flat),
            "set sites.paris.user (sites.berlin.peer-urls=auto), sites.paris.* and \
             --standby-timeout; run `replay --standby-endpoints=URL` with sites.berlin.cert."
        );
    }

    #[test]
    fn a_command_does_not_repeat_what_etcdctl_variables_supply() {
        let mut primary = connections().standby;
        primary.password_file = None;
        primary.extra_options.clear();
        primary.etcdctl_variables = Some(EtcdctlVariables(vec!["cacert", "user"]));
        let connections = Connections { primary, ..Connections::default() };
        let endpoints = "--endpoints=https://a:2379,https://b:2379";
        let undo = connections.connect(Command::syncer("undo"));
        assert_eq!(undo.to_string(), format!("etcd-syncer undo {endpoints}"));
        let disarm = connections.connect(Command::etcdctl(Side::Primary, "alarm disarm"));
        assert_eq!(disarm.to_string(), format!("etcdctl {endpoints} alarm disarm"));
    }

    #[test]
    fn text_that_looks_like_a_command_stays_text() {
        let text = "found `etcdctl del --prefix /`";
        assert_eq!(&*connections().complete(text), text);
    }

    #[test]
    fn etcdctl_never_defaults_to_the_local_member() {
        let connections = Connections { primary: ConnectionFlags::default(), ..connections() };
        let command = Command::etcdctl(Side::Primary, "alarm disarm");
        assert_eq!(command.to_string(), "etcdctl --endpoints=PRIMARY alarm disarm");
        let command = connections.connect(command);
        assert_eq!(command.to_string(), "etcdctl --endpoints=URL alarm disarm");
    }
}
