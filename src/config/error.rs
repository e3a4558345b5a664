//! `ConfigError`, the errors from reading and validating the configuration. All exit with the usage
//! code.

use std::path::PathBuf;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_model::pipeline::scope;
use etcd_syncer_net::tls;

/// The identifier of the error for a command that was given no cluster, or no archive.
pub const NOTHING_SELECTED: &str = "nothing-selected";

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ConfigError {
    /// A required option is not set.
    Missing {
        option: &'static str,
        variable: String,
    },
    Misspelt {
        name: String,
        meant: String,
    },
    /// An option has an invalid value.
    Value {
        /// The option's name, without the leading dashes.
        option: &'static str,
        value: String,
        /// The reason, and the expected form.
        why: Message,
    },
    NotForZooKeeper {
        option: &'static str,
        remedy: &'static str,
    },
    /// This TLS option is set for a connection that has no `https://` URL.
    PlainUrls(&'static str),
    /// An option or a URL is incomplete without another option.
    Needs {
        given: String,
        needed: &'static str,
    },
    NoTrustedCa {
        url: String,
        trusted_ca: &'static str,
        skip_verify: &'static str,
    },
    Tls(#[from] tls::FilesError),
    OtherUser {
        given: String,
        certified: String,
    },
    ValueNotWithSites {
        option: &'static str,
        value: &'static str,
    },
    NotWithSites(Message),
    Archive(Message),
    ArchiveKeyFile {
        /// The path, in a form that is safe to print.
        place: String,
        why: Message,
    },
    /// The prefix options are inconsistent.
    Scope(#[from] scope::ScopeError),
    /// The configuration file cannot be read.
    Read {
        /// The path, in a form that is safe to print.
        place: String,
        source: std::io::Error,
    },
    /// The path is omitted, because it may be the password itself.
    NoPasswordFile {
        option: String,
        source: std::io::Error,
    },
    /// A password is unreadable or invalid.
    Password {
        /// The file or the environment variable.
        place: String,
        why: Message,
    },
    /// The configuration file is malformed.
    Parse {
        path: PathBuf,
        /// The position and the kind of the error.
        why: Message,
    },
}

impl ConfigError {
    pub(super) fn invalid(option: &'static str, value: &str, why: impl ToMessage) -> Self {
        Self::Value { option, value: value.to_owned(), why: why.to_message() }
    }

    pub(super) fn needs(given: &str, needed: &'static str) -> Self {
        Self::Needs { given: given.to_owned(), needed }
    }

    /// The option that is at fault.
    fn option(&self) -> Option<&str> {
        match self {
            Self::Needs { given, .. } if given.starts_with("--") => Some(given),
            Self::Missing { option, .. }
            | Self::Value { option, .. }
            | Self::NotForZooKeeper { option, .. }
            | Self::PlainUrls(option)
            | Self::Needs { needed: option, .. }
            | Self::NoTrustedCa { trusted_ca: option, .. }
            | Self::ValueNotWithSites { option, .. }
            | Self::Tls(
                tls::FilesError::Read { option, .. } | tls::FilesError::Content { option, .. },
            ) => Some(option),
            Self::NoPasswordFile { option, .. } => Some(option),
            Self::Archive(_) => Some("archive"),
            Self::ArchiveKeyFile { .. } => Some("archive-key-file"),
            Self::Scope(error) => Some(error.problem().option()),
            Self::Misspelt { .. }
            | Self::Tls(_)
            | Self::NotWithSites(_)
            | Self::OtherUser { .. }
            | Self::Read { .. }
            | Self::Password { .. }
            | Self::Parse { .. } => None,
        }
    }
}

impl ToMessage for ConfigError {
    fn to_message(&self) -> Message {
        match self {
            Self::Missing { option, variable } => message![
                "--{option} is missing",
                hint =
                    "set it as a flag, as {variable} in the environment, or in the --config file"
            ],
            Self::Misspelt { name, meant } => message![
                "the variable {name} matches no option",
                hint = "did you mean {meant}? If not, unset it"
            ],
            Self::Value { option, value, why } => message!["--{option} {value:?}: ", why],
            Self::NotForZooKeeper { option, remedy } => message![
                "--{option} is for an etcd primary and cannot be used with --zookeeper-servers",
                hint = remedy
            ],
            Self::PlainUrls(option) => message![
                "{option} is set, but none of the URLs that it applies to starts with https://, so \
                 connections would not be encrypted",
                hint = "use https:// in the URLs, or remove the option"
            ],
            Self::Needs { given, needed } => message!["{given} needs {needed} too"],
            Self::NoTrustedCa { url, trusted_ca, skip_verify } => message![
                "{url} needs {trusted_ca}",
                hint = "set it to the CA that signed the server's certificate, or skip certificate \
                        verification with {skip_verify} (insecure)"
            ],
            Self::Tls(error) => error.to_message(),
            Self::OtherUser { given, certified } => message![
                "the user is set to {given:?}, but without a password etcd-syncer authenticates by \
                 a certificate whose common name is {certified:?}",
                hint = "use that name, or set a password"
            ],
            Self::ValueNotWithSites { option, value } => {
                message!["--{option}={value} cannot be combined with sites", hint = "remove it"]
            }
            Self::NotWithSites(why) => why.clone(),
            Self::Archive(why) => message!["--archive: ", why],
            Self::ArchiveKeyFile { place, why } => {
                message!["cannot use --archive-key-file {place}: ", why]
            }
            Self::Scope(error) => error.to_message(),
            Self::Read { place, source } => {
                message!["cannot read the configuration {place}: ", source]
            }
            Self::NoPasswordFile { option, source }
                if source.kind() == std::io::ErrorKind::PermissionDenied =>
            {
                message![
                    "cannot use the password in the file of --{option}: {source}",
                    hint = "run the command with sudo, or as the user of the service"
                ]
            }
            Self::NoPasswordFile { option, source } => message![
                "cannot use the password in the file of --{option}: {source}",
                hint = "pass the path of a file that contains only the password"
            ],
            Self::Password { place, why } => message!["cannot use the password in {place}: ", why],
            Self::Parse { path, why } => {
                let path = path.display();
                message!["cannot read the configuration {path}: ", why]
            }
        }
    }
}

impl From<ConfigError> for Fatal {
    fn from(error: ConfigError) -> Self {
        let mut fatal = Self::new(Cause::Usage, &error);
        if let ConfigError::Missing {
            option: "primary-endpoints" | "standby-endpoints" | "archive",
            ..
        } = error
        {
            fatal = fatal.with_id(NOTHING_SELECTED);
        }
        match error.option() {
            Some(option) => fatal.about_option(option),
            None => fatal,
        }
    }
}
