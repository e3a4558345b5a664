//! Translates the options of two named sites into those of a primary and a standby.

use clap::{Arg, Command};
use etcd_syncer_base::command_hints::{
    ConfigFile, NamedSite, SITE_CLIENT_OPTIONS, SITE_PEER_OPTIONS,
};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, Side, message};
use etcd_syncer_base::topology::Topology;

use super::login::{PRIMARY_PASSWORD, STANDBY_PASSWORD};
use super::misspelled_names::{is_set, nearest};
use super::{Config, OnNewHistory};

pub(super) const KEY: &str = "sites";
const NAME_BYTES_MAX: usize = 63;

/// These options restrict the connections of the primary's members.
const LEARNER_OPTIONS: [&str; 3] =
    ["peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-verify-client-san"];
pub(super) const HOOK: &str = "on-open";
/// A freeze affects a whole cluster, and a replaced primary must be able to take its keys back.
const NEED_FIXED_DIRECTION: [&str; 4] =
    ["include-prefix", "rewrite-prefix", "shared", "all-streams"];
/// With this option, the file describes a stream into the primary.
pub(super) const ZOOKEEPER: &str = "zookeeper-servers";

/// The names of the sites in one of their two assignments of roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Direction {
    pub primary: String,
    /// The site that is written, which is the primary for a stream from ZooKeeper.
    pub standby: String,
    pub topology: Topology,
}

/// An option as it stands below a site's name.
#[derive(Debug)]
pub struct SiteOption<'a> {
    pub site: &'a str,
    pub option: &'static str,
}

impl Direction {
    /// Passes the sites to the groups of connection options that `command` has.
    pub fn applied_to(&self, command: Command, file: &ConfigFile) -> Command {
        command.mut_args(|option: Arg| {
            let name = match option.get_id().as_str() {
                "primary_site" => self.primary.clone(),
                "standby_site" => self.standby.clone(),
                _ => return option,
            };
            let site = NamedSite { name, file: file.clone(), topology: self.topology };
            option.default_value(KEY).value_parser(move |_: &str| Ok::<_, &str>(site.clone()))
        })
    }

    /// The site and its option behind a flat name.
    pub fn origin_of(&self, flat: &str) -> Option<SiteOption<'_>> {
        let option = site_option_of(flat)?;
        let is_of_primary = flat_name(option, Side::Primary).as_deref() == Some(flat);
        let site = if is_of_primary { &self.primary } else { &self.standby };
        Some(SiteOption { site, option })
    }

    pub(super) fn key_of(&self, flat: &str) -> String {
        self.origin_of(flat)
            .map_or(flat.to_owned(), |SiteOption { site, option }| format!("{option} of {site}"))
    }
}

/// The parser of a site's name until [`Direction::applied_to`] replaces it.
pub(super) fn only_from_file(_: &str) -> Result<NamedSite, &'static str> {
    Err("sites are named in the configuration file")
}

pub(super) fn options() -> impl Iterator<Item = &'static str> {
    SITE_CLIENT_OPTIONS.into_iter().chain(SITE_PEER_OPTIONS).chain(LEARNER_OPTIONS).chain([HOOK])
}

/// `None` if the option has no effect while its site has this role.
pub(super) fn flat_name(option: &str, side: Side) -> Option<String> {
    let is_client = SITE_CLIENT_OPTIONS.contains(&option);
    let is_peer = SITE_PEER_OPTIONS.contains(&option);
    match side {
        Side::Primary if is_client => Some(format!("primary-{option}")),
        Side::Primary => (is_peer || LEARNER_OPTIONS.contains(&option)).then(|| option.to_owned()),
        Side::Standby if is_client || is_peer => Some(format!("standby-{option}")),
        Side::Standby => (option == HOOK).then(|| option.to_owned()),
    }
}

/// True if a stream that is only a client of the sites uses this option of a site.
pub(super) fn is_for_clients(option: &str) -> bool {
    SITE_CLIENT_OPTIONS.contains(&option) && option != "peer-urls"
}

pub(super) fn flat_names(option: &str) -> impl Iterator<Item = String> {
    [Side::Primary, Side::Standby].into_iter().filter_map(|side| flat_name(option, side))
}

fn site_option_of(flat: &str) -> Option<&'static str> {
    options().find(|option| flat_names(option).any(|name| name == flat))
}

pub(super) fn wrong_shape() -> Message {
    message![
        "sites needs exactly two names, each with its options",
        hint = "indent `NAME:` below `sites:`, and `endpoints: URL,..` further below each name"
    ]
}

pub(super) fn wrong_syntax() -> Message {
    message![
        "sites needs exactly two names, each with lines of the form `option: value`",
        hint = "indent the names alike and their options further, and put a space after the colon"
    ]
}

/// The name becomes an argument, a label and a part of printed commands.
pub(super) fn check_name(name: &str) -> Result<(), Message> {
    if options().any(|option| option == name) {
        return Err(wrong_shape());
    }
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if starts_well && name.len() <= NAME_BYTES_MAX && name.chars().all(is_plain) {
        Ok(())
    } else {
        Err(message![
            "invalid name of a site",
            hint = "use up to {NAME_BYTES_MAX} ASCII letters, digits, dots, dashes and underscores"
        ])
    }
}

/// The error for an unknown key of a site. `is_general` is true for an option of the program.
pub(super) fn no_option(name: &str, is_general: bool) -> Message {
    match site_option_of(name).or_else(|| nearest(name, options())) {
        Some(meant) => message!["a site has no option {name}", hint = "did you mean {meant}?"],
        None if is_general => message!["{name} applies to both sites", hint = "do not indent it"],
        None => message![
            "unknown option of a site (name not shown)",
            hint = "indent both sites' names alike",
            hint = format!("the options are {}", itertools::join(options(), ", "))
        ],
    }
}

/// Checks an option that stands beside `sites`.
pub(super) fn check_in_file(name: &str) -> Result<(), Message> {
    if let Some(option) = site_option_of(name) {
        return Err(message![
            "{name} cannot be combined with sites, whose roles change",
            hint = "set {option} below the site's name"
        ]);
    }
    if NEED_FIXED_DIRECTION.contains(&name) {
        Err(message![
            "{name} cannot be combined with sites",
            hint = "remove it, or use the options primary-* and standby-* instead of sites"
        ])
    } else {
        Ok(())
    }
}

/// Checks the flags and variables. One command has one direction, so it may replace the hook.
pub(super) fn check_overrides(overridden: &[String], topology: Topology) -> Result<(), Message> {
    for variable in [PRIMARY_PASSWORD.variable, STANDBY_PASSWORD.variable, "ETCD_SYNCER_ON_OPEN"] {
        if is_set(variable) {
            return Err(message![
                "{variable} cannot be combined with sites, whose roles change",
                hint = "unset it, and set password-file or on-open below the site's name"
            ]);
        }
    }
    for name in overridden.iter().filter(|name| *name != HOOK) {
        if name == ZOOKEEPER && !topology.writes_to_primary() {
            return Err(message![
                "--{name} cannot be combined with the file of the replication between the sites",
                hint = "give the ZooKeeper stream its own file, with the sites and {name}",
                hint = "to work without the file, unset ETCD_SYNCER_CONFIG"
            ]);
        }
        check_in_file(name).map_err(|why| {
            message!["--", why, hint = "to work without the file, unset ETCD_SYNCER_CONFIG"]
        })?;
    }
    Ok(())
}

impl Config {
    /// Two sites leave the choice of a history to the operator.
    pub(super) fn check_sites(self) -> Result<Self, Fatal> {
        if self.standby_site().is_some() && self.process.on_new_history == OnNewHistory::Copy {
            return Err(fatal![
                Cause::Usage,
                "--on-new-history=copy cannot be combined with sites",
                hint = "remove it"
            ]
            .about_option("on-new-history"));
        }
        Ok(self)
    }
}
