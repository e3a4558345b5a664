//! The options of the ZooKeeper source, for `run` and `check`. Names and defaults match zk2etcd's
//! where it has the same option.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::secret::Credentials;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_model::pipeline::scope::{Mode, Prefixes, Scope};
use etcd_syncer_net::tls::{self, Link, MinVersion, Target};
use etcd_syncer_net::zookeeper::{Ensemble, path};

use super::error::{invalid, needs};
use super::login::{self, ZOOKEEPER_PASSWORD};
use super::tls_options::TlsOptions;
use super::units::period;
use super::values::listed;

/// The default name of a stream into the primary. The replication between the sites has the usual
/// default name.
pub(super) const STREAM_WITH_SITES: &str = "zookeeper";

const PORT: u16 = 2181;
/// The frame size limit for `check`, which has no `--receive-bytes-max`.
const FRAME_BYTES_MAX: usize = 1 << 30;
/// The root of ZooKeeper's internal nodes.
const INTERNAL: &[u8] = b"/zookeeper";

/// How to reach the ensemble, and which nodes are meant.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "ZooKeeper")]
pub struct EnsembleArgs {
    /// Servers of a ZooKeeper ensemble to replicate instead of an etcd primary, separated by
    /// commas. A chroot may follow the last server, as in zk1:2181,zk2:2181/prod.
    #[arg(
        long,
        env = "ETCD_SYNCER_ZOOKEEPER_SERVERS",
        value_delimiter = ',',
        value_name = "ADDR,.."
    )]
    zookeeper_servers: Vec<String>,

    /// Nodes to replicate, each with its subtree.
    #[arg(
        long,
        env = "ETCD_SYNCER_ZOOKEEPER_PREFIX",
        default_value = "/dubbo",
        value_delimiter = ',',
        value_name = "PATH,.."
    )]
    zookeeper_prefix: Vec<String>,

    /// Nodes to exclude, each with its subtree. An empty value excludes nothing.
    #[arg(
        long,
        env = "ETCD_SYNCER_ZOOKEEPER_EXCLUDE_PREFIX",
        default_value = "/dubbo/config",
        value_delimiter = ',',
        value_name = "PATH,.."
    )]
    zookeeper_exclude_prefix: Vec<String>,

    /// User for digest authentication.
    #[arg(long, env = "ETCD_SYNCER_ZOOKEEPER_USER", value_name = "NAME")]
    zookeeper_user: Option<String>,

    /// File with the password of --zookeeper-user; alternatively, set
    /// ETCD_SYNCER_ZOOKEEPER_PASSWORD.
    #[arg(long, env = "ETCD_SYNCER_ZOOKEEPER_PASSWORD_FILE", value_name = "FILE")]
    zookeeper_password_file: Option<PathBuf>,

    /// CA certificates that verify the servers' certificates. Enables TLS.
    #[arg(long, env = "ETCD_SYNCER_ZOOKEEPER_CACERT", value_name = "FILE")]
    zookeeper_cacert: Option<PathBuf>,

    /// Client certificate for the servers.
    #[arg(long, env = "ETCD_SYNCER_ZOOKEEPER_CERT", value_name = "FILE")]
    zookeeper_cert: Option<PathBuf>,

    /// Private key for --zookeeper-cert.
    #[arg(long, env = "ETCD_SYNCER_ZOOKEEPER_KEY", value_name = "FILE")]
    zookeeper_key: Option<PathBuf>,

    /// Host name to verify in the servers' certificates. [default: the host in the address]
    #[arg(long, env = "ETCD_SYNCER_ZOOKEEPER_SERVER_NAME", value_name = "HOST")]
    zookeeper_server_name: Option<String>,

    /// Use TLS without verifying the servers' certificates.
    #[arg(long, env = "ETCD_SYNCER_ZOOKEEPER_INSECURE_SKIP_TLS_VERIFY")]
    zookeeper_insecure_skip_tls_verify: bool,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "ZooKeeper")]
pub(super) struct ZooKeeperArgs {
    #[command(flatten)]
    pub(super) ensemble: EnsembleArgs,

    /// How long to hold back deletions when more than half of the nodes disappear within a minute;
    /// 0s disables this.
    #[arg(long, env = "ETCD_SYNCER_HOLD_DELETIONS", default_value = "10m", value_parser = period, value_name = "TIME")]
    hold_deletions: Duration,

    /// Interval at which the whole tree is compared; 0s disables this. The tree is also compared
    /// after each new connection.
    #[arg(long, env = "ETCD_SYNCER_FULLSYNC_INTERVAL", default_value = "5m", value_parser = period, value_name = "TIME")]
    fullsync_interval: Duration,

    /// Replicate nodes that need a login or a client certificate into an etcd that anyone can read.
    #[arg(long, env = "ETCD_SYNCER_ZOOKEEPER_PUBLIC")]
    zookeeper_public: bool,

    /// Log the path of each node that is copied or deleted.
    #[arg(long, env = "ETCD_SYNCER_ENABLE_EVENT_LOG")]
    enable_event_log: bool,
}

#[derive(Clone, Debug)]
pub struct ZooKeeperSettings {
    pub ensemble: Ensemble,
    /// How long mass deletions are held back; zero disables the hold.
    pub hold_deletions: Duration,
    /// The interval between full comparisons within one session; zero disables them.
    pub compare_every: Duration,
    pub logs_events: bool,
    /// The operator accepts that anyone can read the replicated nodes.
    pub is_public: bool,
}

impl ZooKeeperSettings {
    /// True if the stream may read nodes that others must not.
    pub fn needs_protected_standby(&self) -> bool {
        self.ensemble.has_credentials() && !self.is_public
    }
}

impl ZooKeeperArgs {
    /// Validates the options, and replaces `scope` with the ZooKeeper scope. `etcd_option` is an
    /// option that is set although it applies only to an etcd primary.
    pub(super) fn check(
        &self,
        etcd_option: Option<&'static str>,
        scope: &mut Arc<Scope>,
        min_version: MinVersion,
        receive_bytes_max: usize,
    ) -> Result<ZooKeeperSettings, Fatal> {
        if let Some(option) = etcd_option {
            let remedy = "run a separate instance with its own --stream for each source";
            return Err(only_for_etcd(option, remedy));
        }
        let Prefixes { include, exclude, rewrite, .. } = scope.prefixes();
        for (option, count, remedy) in [
            ("include-prefix", include.len(), "use --zookeeper-prefix"),
            ("exclude-prefix", exclude.len(), "use --zookeeper-exclude-prefix"),
            (
                "rewrite-prefix",
                rewrite.len(),
                "change the chroot instead: a key is its node's path below the chroot",
            ),
        ] {
            if count > 0 {
                return Err(only_for_etcd(option, remedy));
            }
        }
        let mut ensemble = self.ensemble.check(min_version)?;
        ensemble.frame_bytes_max = receive_bytes_max;
        *scope = Arc::new(self.ensemble.scope(&ensemble.chroot)?);
        Ok(ZooKeeperSettings {
            ensemble,
            hold_deletions: self.hold_deletions,
            compare_every: self.fullsync_interval,
            logs_events: self.enable_event_log,
            is_public: self.zookeeper_public,
        })
    }
}

impl EnsembleArgs {
    pub fn is_given(&self) -> bool {
        listed(&self.zookeeper_servers).next().is_some()
    }

    pub fn check(&self, min_version: MinVersion) -> Result<Ensemble, Fatal> {
        let tls_options = TlsOptions {
            link: Link::ZooKeeper,
            cert: self.zookeeper_cert.clone(),
            key: self.zookeeper_key.clone(),
            trusted_ca: self.zookeeper_cacert.clone(),
            skip_verify: self.zookeeper_insecure_skip_tls_verify,
            min_version,
        };
        let tls_subject = tls_options.given().map(|_| "ZooKeeper".to_owned());
        let ConnectString { servers, chroot } =
            parse_connect_string(&self.zookeeper_servers, tls_subject.is_some())?;
        let tls = tls_options.load(tls_subject.as_ref(), |settings| tls::TlsSettings {
            server_name: self.zookeeper_server_name.clone(),
            ..settings
        })?;
        let password = login::password(self.zookeeper_password_file.clone(), ZOOKEEPER_PASSWORD)?;
        let login = match (self.zookeeper_user.clone(), password) {
            (Some(name), Some(password)) => Some(Credentials { name, password }),
            (Some(_), None) => return Err(needs("--zookeeper-user", "--zookeeper-password-file")),
            (None, Some(_)) => return Err(needs("a password for ZooKeeper", "--zookeeper-user")),
            (None, None) => None,
        };
        Ok(Ensemble { servers, chroot, tls, login, frame_bytes_max: FRAME_BYTES_MAX })
    }

    pub fn scope(&self, chroot: &Bytes) -> Result<Scope, Fatal> {
        let include = paths("zookeeper-prefix", &self.zookeeper_prefix)?;
        let mut exclude = paths("zookeeper-exclude-prefix", &self.zookeeper_exclude_prefix)?;
        if chroot.is_empty() {
            exclude.push(Bytes::from_static(INTERNAL));
        }
        let is_below =
            |roots: &[Bytes], node: &Bytes| roots.iter().any(|root| path::is_within(root, node));
        if include.is_empty() {
            return Err(invalid(
                "zookeeper-prefix",
                "",
                message!["no node is specified", hint = "specify a node, or / for all nodes"],
            ));
        }
        if let Some(root) = include.iter().find(|root| is_below(&exclude, root)) {
            let why = "the node is excluded by --zookeeper-exclude-prefix (/dubbo/config by \
                       default), or is internal to ZooKeeper";
            return Err(invalid("zookeeper-prefix", &String::from_utf8_lossy(root), why));
        }
        exclude.retain(|node| is_below(&include, node));
        Scope::new(Prefixes { include, exclude, rewrite: Vec::new(), mode: Mode::ZooKeeper })
    }
}

fn only_for_etcd(option: &str, remedy: &str) -> Fatal {
    fatal![
        Cause::Usage,
        "--{option} is for an etcd primary and cannot be used with --zookeeper-servers",
        hint = remedy
    ]
    .about_option(option)
}

fn paths(option: &'static str, texts: &[String]) -> Result<Vec<Bytes>, Fatal> {
    let parse = |text| path::parse(text).map_err(|why| invalid(option, text, why));
    listed(texts).map(parse).collect()
}

#[derive(Debug)]
struct ConnectString {
    servers: Vec<Target>,
    chroot: Bytes,
}

fn parse_connect_string(texts: &[String], is_tls: bool) -> Result<ConnectString, Fatal> {
    const FORM: &str =
        "expected HOST:PORT,HOST:PORT without a scheme, and a chroot only at the end";
    const OPTION: &str = "zookeeper-servers";
    let all = listed(texts).collect::<Vec<_>>().join(",");
    if all.contains(['@', '?']) {
        let why = message![
            "expected only a list of servers",
            hint = "pass credentials with --zookeeper-user and --zookeeper-password-file"
        ];
        return Err(invalid(OPTION, "(not shown)", why));
    }
    let (hosts, chroot) = all.split_at(all.find('/').unwrap_or(all.len()));
    let chroot = match chroot {
        "" | "/" => Bytes::new(),
        _ if chroot.starts_with("//") || chroot.contains(',') => {
            return Err(invalid(OPTION, &all, FORM));
        }
        _ => path::parse(chroot).map_err(|why| invalid(OPTION, chroot, why))?,
    };
    let scheme = if is_tls { "https" } else { "http" };
    let servers = hosts.split(',').map(|host| {
        let url = if host.contains(':') && !host.ends_with(']') {
            format!("{scheme}://{host}")
        } else {
            format!("{scheme}://{host}:{PORT}")
        };
        Target::parse(&url).map_err(|_| invalid(OPTION, host, FORM))
    });
    Ok(ConnectString { servers: servers.collect::<Result<_, _>>()?, chroot })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_strings_are_read() {
        let read = |text: &str| {
            parse_connect_string(&text.split(',').map(str::to_owned).collect::<Vec<_>>(), false)
        };
        let ConnectString { servers, chroot } = read("a, b:1,[::1]/prod/").unwrap();
        let found: Vec<_> = servers.iter().map(Target::authority).collect();
        assert_eq!((found, chroot), (vec!["a:2181", "b:1", "[::1]:2181"], "/prod".into()));
        for bad in
            ["zookeeper://a:1", "a/x,b/x", "a:x", "/x", "a b", "u:secret@a", "a?password=secret"]
        {
            assert!(!read(bad).unwrap_err().to_string().contains("secret"), "{bad}");
        }
    }
}
