//! Decides when a command reads etcdctl's environment variables, and answers those options of
//! etcdctl that a command does not have.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgMatches, Command};
use etcd_syncer_base::command_hints::ETCDCTL_OPTIONS;
use etcd_syncer_base::etcd::url::first_shared;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::arguments::option_sources::without_empty_variables;
use etcd_syncer_config::{ENDPOINTS_VARIABLE, File, OnlyCluster, variable};

use super::default_file;

/// How the operator has named the only cluster of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Naming {
    /// With `--endpoints`. The other variables of etcdctl apply.
    Flag,
    /// With `ETCDCTL_ENDPOINTS`, which never names a standby.
    Variable,
    /// With etcd-syncer's own options, or not at all. No variable of etcdctl applies.
    Other,
}

/// The arguments as they were typed, and what the environment has.
pub(super) struct Invocation<'a> {
    pub(super) arguments: &'a [OsString],
    /// An empty option, as in `--standby-endpoints=$UNSET`, was meant for some cluster, so neither
    /// the default file nor a variable of etcdctl may select another.
    pub(super) has_empty_options: bool,
    pub(super) variable: &'a dyn Fn(&str) -> Option<OsString>,
}

impl Invocation<'_> {
    pub(super) fn read(&self, program: Command) -> Result<ArgMatches, clap::Error> {
        without_empty_variables(program).try_get_matches_from(self.arguments)
    }

    pub(super) fn has_endpoints_variable(&self) -> bool {
        (self.variable)(ENDPOINTS_VARIABLE).is_some_and(|value| !value.is_empty())
    }

    /// `given` has the options of `command` from the arguments, the environment and the file.
    pub(super) fn naming(&self, command: &Command, given: &ArgMatches) -> Naming {
        let mut names = self.arguments.iter().filter_map(|word| word.to_str()?.split('=').next());
        if names.any(|name| name == "--endpoints") {
            return Naming::Flag;
        }
        let names_cluster = |option: &Arg| {
            let name = option.get_long().unwrap_or_default();
            default_file::CLUSTER_SELECTORS.contains(&name)
                && (given.contains_id(option.get_id().as_str())
                    || (self.variable)(&variable(name)).is_some())
        };
        let has_cluster = command.get_arguments().any(names_cluster);
        let may_read =
            OnlyCluster::of(command.get_name()).is_some_and(OnlyCluster::reads_endpoints_variable);
        if may_read && self.has_endpoints_variable() && !has_cluster && !self.has_empty_options {
            Naming::Variable
        } else {
            Naming::Other
        }
    }

    /// The hint about etcdctl's names for a command that was given no cluster.
    pub(super) fn hint_if_missing(&self, subcommand: &str) -> Option<Message> {
        match (OnlyCluster::of(subcommand), self.has_endpoints_variable()) {
            (Some(cluster), _) if !cluster.reads_endpoints_variable() => Some(message![
                "as for etcdctl, --endpoints works too, but {ENDPOINTS_VARIABLE} never selects a \
                 standby"
            ]),
            (Some(_), false) => {
                Some(message!["as for etcdctl, --endpoints and {ENDPOINTS_VARIABLE} work too"])
            }
            (None, true) => Some(message!["this command does not read {ENDPOINTS_VARIABLE}"]),
            (Some(_), true) | (None, false) => None,
        }
    }
}

/// True if `endpoints`, as in `ETCDCTL_ENDPOINTS`, has a URL that `file` gives for `cluster`. The
/// URLs of a primary also identify its standby.
pub(super) fn is_described(cluster: OnlyCluster, file: &File, endpoints: &str) -> bool {
    let urls = |list: &str| -> Vec<String> {
        let urls = list.split(|c: char| c.is_whitespace() || c == ',' || c == ';');
        let addresses = urls.filter_map(|url| url.rsplit("://").next());
        addresses.filter(|it| !it.is_empty()).map(|it| format!("http://{it}")).collect()
    };
    let own = cluster.own_name("endpoints");
    let options = [own.as_str(), "primary-endpoints", "application-endpoint"];
    let known = options.map(|option| urls(&file.values(option).join(","))).concat();
    first_shared(&known, urls(endpoints).iter()).is_some()
}

/// Replaces clap's tip for an unknown option of etcdctl, which would name any similar option.
pub(super) fn explain(
    error: &clap::Error,
    program: &Command,
    arguments: &[OsString],
) -> Option<Fatal> {
    if error.kind() != ErrorKind::UnknownArgument {
        return None;
    }
    let typed = error.get(ContextKind::InvalidArg)?.to_string();
    let mut words = arguments.iter().enumerate().skip(1);
    let (place, command) =
        words.find_map(|(place, word)| Some((place, program.find_subcommand(word)?)))?;
    let name = command.get_name();
    let is_typed = |word: &OsString| word.to_string_lossy().split('=').next() == Some(&typed);
    if arguments[..place].iter().any(is_typed) {
        return Some(fatal![
            Cause::Usage,
            "{typed} stands before the command",
            hint = "write the options after `{name}`"
        ]);
    }
    let hint = right_name(typed.strip_prefix("--")?, command)?;
    Some(fatal![Cause::Usage, "{name} has no option {typed}", hint = hint])
}

fn right_name(typed: &str, command: &Command) -> Option<Message> {
    let has = |name: &str| command.get_arguments().any(|option| option.get_long() == Some(name));
    let has_cluster = has("primary-endpoints") || has("standby-endpoints");
    let is_login = typed == "password";
    if typed == "rev" {
        return Some(if has("until-revision") {
            "pass the revision as --until-revision".into()
        } else {
            "show, undo, restore and replay take a revision, as --until-revision".into()
        });
    }
    if !ETCDCTL_OPTIONS.contains(&typed) && !is_login {
        return None;
    }
    let name = if is_login { "password-file" } else { typed };
    Some(match command.get_name() {
        _ if !has_cluster => "this command does not connect to a cluster".into(),
        "rejoin" => message!["set {name} below the site's name, in the file of --config"],
        subcommand if OnlyCluster::of(subcommand).is_some() => {
            "set ETCDCTL_PASSWORD, or pass only --user to be prompted for the password".into()
        }
        _ => message![
            "this command has two clusters, so pass --primary-{name} or --standby-{name}. With \
             sites, set {name} below the site's name, in the file of --config"
        ],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        ["program"].into_iter().chain(line.split(' ')).map(OsString::from).collect()
    }

    fn naming(line: &str, variables: &[&str], has_empty_options: bool) -> Naming {
        let program = crate::cli::command();
        let arguments = &words(line);
        let matches = program.clone().try_get_matches_from(arguments).unwrap();
        let (name, given) = matches.subcommand().unwrap();
        let variable = &|name: &str| variables.contains(&name).then(|| "host:1".into());
        let invocation = Invocation { arguments, has_empty_options, variable };
        invocation.naming(program.find_subcommand(name).unwrap(), given)
    }

    #[test]
    fn the_variables_apply_only_if_nothing_else_names_a_cluster() {
        let set = [ENDPOINTS_VARIABLE];
        for (line, expected) in [
            ("undo", Naming::Variable),
            ("undo --cacert=ca.crt --archive=file:///a", Naming::Variable),
            ("detach", Naming::Variable),
            ("replay --snapshot=a.db", Naming::Other),
            ("resync", Naming::Other),
            ("undo --endpoints=host:2", Naming::Flag),
            ("resync --endpoints host:2", Naming::Flag),
            ("undo --primary-endpoints=host:2", Naming::Other),
            ("undo --standby-endpoints=host:2", Naming::Other),
            ("seed --from=a.db out.db", Naming::Other),
        ] {
            assert_eq!(naming(line, &set, false), expected, "{line}");
        }
        assert_eq!(naming("undo", &[], false), Naming::Other);
        assert_eq!(naming("undo", &set, true), Naming::Other);
        let both = [ENDPOINTS_VARIABLE, "ETCD_SYNCER_PRIMARY_ENDPOINTS"];
        assert_eq!(naming("undo", &both, false), Naming::Other);
    }

    #[test]
    fn the_variable_agrees_with_a_file_that_has_one_of_its_urls() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let text = "primary-endpoints: [https://p1:1, https://p2:1]\nstandby-endpoints: s1:1,s2:1\n\
                    application-endpoint: https://router:1";
        std::fs::write(&path, text).unwrap();
        let options = crate::cli::parse::file_options(&crate::cli::command());
        let file = File::read(path.path(), &options).unwrap();
        for (endpoints, expected) in [
            ("P2:1", [true, true]),
            ("https://p3:1,https://p1:1/", [true, true]),
            ("router:1", [true, true]),
            ("http://s2:1", [false, true]),
            ("https://p1:2", [false, false]),
            ("staging:1,", [false, false]),
        ] {
            let agrees = |verb| is_described(OnlyCluster::of(verb).unwrap(), &file, endpoints);
            assert_eq!(["undo", "resync"].map(agrees), expected, "{endpoints}");
        }
    }

    #[test]
    fn an_option_before_the_command_is_not_called_unknown() {
        let program = crate::cli::command();
        for line in ["--endpoints host:1 undo", "--endpoints=host:1 undo", "--yes undo"] {
            let arguments = words(line);
            let error = program.clone().try_get_matches_from(&arguments).unwrap_err();
            let explained = explain(&error, &program, &arguments).unwrap();
            assert!(explained.message.cause().ends_with(" stands before the command"), "{line}");
        }
    }

    #[test]
    fn every_command_accepts_etcdctl_names_or_gives_the_right_ones() {
        let program = crate::cli::command();
        for command in program.get_subcommands() {
            let name = command.get_name();
            for option in ETCDCTL_OPTIONS.into_iter().chain(["password", "rev"]) {
                let arguments = words(&format!("{name} --{option}=1"));
                let error = program.clone().try_get_matches_from(&arguments).err();
                let Some(error) = error.filter(|error| error.kind() == ErrorKind::UnknownArgument)
                else {
                    assert!(OnlyCluster::of(name).is_some() || name == "status", "{name} {option}");
                    continue;
                };
                let is_accepted =
                    OnlyCluster::of(name).is_some() && ETCDCTL_OPTIONS.contains(&option);
                assert!(!is_accepted, "{name} --{option}");
                assert!(explain(&error, &program, &arguments).is_some(), "{name} --{option}");
            }
        }
    }
}
