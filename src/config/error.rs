//! `ConfigError`, the errors from reading and validating the configuration. All exit with the usage
//! code.

use std::path::PathBuf;

use crate::exit::{Cause, Fatal};
use crate::pipeline::scope;
use crate::tls;

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A required option is not set.
    #[error(
        "--{0} is missing; hint: set it as a flag, as {1} in the environment, or in the --config \
         file"
    )]
    Missing(&'static str, String),
    #[error("the variable {name} matches no option; hint: did you mean {meant}? If not, unset it")]
    Misspelt { name: String, meant: String },
    /// An option has an invalid value.
    #[error("--{option} {value:?}: {why}")]
    Value {
        /// The option's name, without the leading dashes.
        option: &'static str,
        value: String,
        /// The reason, and the expected form.
        why: &'static str,
    },
    #[error("--{0} is for an etcd primary and cannot be used with --zookeeper-servers; hint: {1}")]
    NotForZooKeeper(&'static str, &'static str),
    /// TLS options are set for a connection that has no `https://` URL.
    #[error(
        "{0} is set, but none of the URLs that it applies to starts with https://, so \
         connections would not be encrypted; hint: use https:// in the URLs, or remove the \
         option"
    )]
    PlainUrls(&'static str),
    #[error("{0} needs {1} too")]
    TlsNeeds(String, &'static str),
    #[error(
        "{url} needs {trusted_ca}; hint: set it to the CA that signed the server's certificate, \
         or skip certificate verification with {skip_verify} (insecure)"
    )]
    NoTrustedCa {
        url: String,
        trusted_ca: &'static str,
        skip_verify: &'static str,
    },
    #[error(transparent)]
    Tls(#[from] tls::FilesError),
    #[error(
        "the user is set to {given:?}, but without a password etcd-syncer authenticates by a \
         certificate whose common name is {certified:?}; hint: use that name, or set a password"
    )]
    OtherUser { given: String, certified: String },
    #[error("{0}")]
    NotWithSites(String),
    #[error("--archive: {0}")]
    Archive(String),
    /// The prefix options are inconsistent.
    #[error(transparent)]
    Scope(#[from] scope::ScopeError),
    /// The configuration file cannot be read.
    #[error("cannot read the configuration {place}: {source}")]
    Read {
        /// The path, in a form that is safe to print.
        place: String,
        source: std::io::Error,
    },
    /// A password is unreadable or invalid.
    #[error("cannot use the password in {place}: {why}")]
    Password {
        /// The file or the environment variable.
        place: String,
        why: String,
    },
    /// The configuration file is malformed.
    #[error("cannot read the configuration {}: {why}", path.display())]
    Parse {
        path: PathBuf,
        /// The position and the kind of the error.
        why: String,
    },
}

impl From<ConfigError> for Fatal {
    fn from(error: ConfigError) -> Self {
        Self::new(Cause::Usage, error.to_string())
    }
}
