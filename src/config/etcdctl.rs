//! Lets a subcommand that connects to one cluster accept etcdctl's options and environment
//! variables. The options are aliases, and the variables become defaults, as a file's values do.

use clap::{Arg, ArgMatches, Command};
use etcd_syncer_base::command_hints::{ETCDCTL_OPTIONS, EtcdctlVariables, with_renamed_options};
use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;

use super::misspelled_names::is_set;
use super::values::variable;

pub const ENDPOINTS_VARIABLE: &str = "ETCDCTL_ENDPOINTS";
const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";

/// The only cluster of a subcommand, by the word with which its options start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnlyCluster(&'static str);

/// What a cluster's options get in addition, if the operator has named the cluster as for etcdctl.
#[derive(Clone, Debug)]
pub(super) struct EtcdctlLogin {
    pub(super) variables: EtcdctlVariables,
    pub(super) password: Option<Secret>,
}

/// The parser of an [`EtcdctlLogin`] until [`EtcdctlEnvironment::applied_to`] replaces it.
pub(super) fn only_from_environment(_: &str) -> Result<EtcdctlLogin, &'static str> {
    Err("set etcdctl's environment variables instead")
}

fn variable_of(option: &str) -> String {
    format!("ETCDCTL_{}", option.replace('-', "_").to_uppercase())
}

impl OnlyCluster {
    /// `None` for a subcommand with two clusters, or with none.
    pub fn of(subcommand: &str) -> Option<Self> {
        match subcommand {
            // `undo` reads a standby only to find out whether the primary was replaced.
            "detach" | "history" | "seed" | "undo" => Some(Self("primary")),
            "adopt-keys" | "allow-deletions" | "drill" | "replay" | "resync" => {
                Some(Self("standby"))
            }
            _ => None,
        }
    }

    /// True if `ETCDCTL_ENDPOINTS` alone may select this cluster. A shell's variable normally names
    /// the cluster that serves the clients, which must not be taken for a standby.
    pub fn reads_endpoints_variable(self) -> bool {
        self.0 == "primary"
    }

    /// Adds etcdctl's names to the options of each subcommand that has one cluster.
    pub fn add_aliases(program: Command) -> Command {
        program.mut_subcommands(|command| match Self::of(command.get_name()) {
            None => command,
            Some(cluster) => command.mut_args(|option| match cluster.etcdctl_name(&option) {
                Some(name) => option.visible_alias(name),
                None => option,
            }),
        })
    }

    pub fn etcdctl_name(self, option: &Arg) -> Option<&'static str> {
        let long = option.get_long()?;
        ETCDCTL_OPTIONS.into_iter().find(|name| self.own_name(name) == long)
    }

    /// `primary-cacert` for `cacert`.
    pub fn own_name(self, name: &str) -> String {
        format!("{}-{name}", self.0)
    }

    fn id(self, name: &str) -> String {
        self.own_name(name).replace('-', "_")
    }

    /// Replaces this cluster's options in a message with etcdctl's names.
    pub fn with_etcdctl_names(self, message: &Message) -> Message {
        with_renamed_options(message, |role, name| {
            (role == self.0 && ETCDCTL_OPTIONS.contains(&name)).then(|| format!("--{name}"))
        })
    }
}

/// The `ETCDCTL_` variables for the options of a cluster that nothing else sets.
pub struct EtcdctlEnvironment {
    cluster: OnlyCluster,
    login: EtcdctlLogin,
    /// True if a user is set, and no source has the password.
    lacks_password: bool,
}

impl EtcdctlEnvironment {
    /// `given` has the subcommand's options from all other sources.
    pub fn read(cluster: OnlyCluster, given: &ArgMatches) -> Result<Self, Fatal> {
        let value_of = |name: &str| {
            let value = given.get_raw(&cluster.id(name))?.next()?;
            // A switch has the value `false` unless it is set.
            (value != "false").then(|| value.to_owned())
        };
        let applies = |option: &&str| value_of(option).is_none() && is_set(&variable_of(option));
        let variables = EtcdctlVariables(ETCDCTL_OPTIONS.into_iter().filter(applies).collect());
        let user = value_of("user").or_else(|| std::env::var_os(variable_of("user")));
        let user = user.unwrap_or_default().to_string_lossy().into_owned();
        let has_own_password =
            value_of("password-file").is_some() || is_set(&variable(&cluster.own_name("password")));
        let password = super::login::from_environment(PASSWORD_VARIABLE)?
            .filter(|_| !user.is_empty() && !has_own_password);
        let lacks_password =
            !user.is_empty() && !user.contains(':') && !has_own_password && password.is_none();
        Ok(Self { cluster, login: EtcdctlLogin { variables, password }, lacks_password })
    }

    /// True if etcdctl would prompt for a password.
    pub fn lacks_password(&self) -> bool {
        self.lacks_password
    }

    pub fn set_password(&mut self, password: Secret) {
        self.login.password = Some(password);
        self.lacks_password = false;
    }

    /// Says which variables are in effect. `None` if there are none.
    pub fn describe(&self) -> Option<String> {
        let names = self.login.variables.0.iter().map(|option| variable_of(option));
        let names = itertools::join(names, ", ");
        (!names.is_empty()).then_some(names)
    }

    /// Sets the variables' values as the defaults of the subcommand's options.
    pub fn applied_to(&self, mut command: Command) -> Command {
        for option in &self.login.variables.0 {
            let value = std::env::var_os(variable_of(option)).unwrap_or_default();
            command = command.mut_arg(self.cluster.id(option), |arg| arg.default_value(value));
        }
        let login = self.login.clone();
        command.mut_arg(self.cluster.id("etcdctl"), |arg| {
            arg.default_value("set").value_parser(move |_: &str| Ok::<_, &str>(login.clone()))
        })
    }
}
