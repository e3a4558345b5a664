//! The errors that make a configuration unusable.

use std::path::PathBuf;

use crate::exit::{Exit, Fatal};
use crate::pipeline::scope;
use crate::tls;

/// A configuration that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// An option that has no default was not given.
    #[error("--{0} is missing: give it as a flag, as {1} in the environment, or in --config")]
    Missing(&'static str, String),
    #[error("the variable {name} is no option: did you mean {meant}? If not, unset it")]
    Misspelt { name: String, meant: String },
    /// An option has a value that cannot be used.
    #[error("--{option} {value:?}: {why}")]
    Value {
        /// The option.
        option: &'static str,
        /// The value as it was given.
        value: String,
        /// Why it is invalid, and the expected form.
        why: &'static str,
    },
    #[error("--{0} is for an etcd primary, and --zookeeper-servers takes the place of that: {1}")]
    NotForZooKeeper(&'static str, &'static str),
    /// Options for TLS that nothing uses.
    #[error(
        "{0} is given, but no URL of that link begins with https://: connections would not be \
         protected; use https:// in the URLs, or leave the option out"
    )]
    PlainUrls(&'static str),
    #[error("{0} needs {1} too")]
    TlsNeeds(String, &'static str),
    #[error(
        "{url} needs {trusted_ca}, the CA that signed its certificate; {skip_verify} believes anybody"
    )]
    NobodyTrusted {
        url: String,
        trusted_ca: &'static str,
        skip_verify: &'static str,
    },
    #[error(transparent)]
    Tls(#[from] tls::FilesError),
    #[error(
        "the user is to be {given:?}, but without a password we log in by a certificate, whose common \
         name is {certified:?}: use that name, or give a password"
    )]
    OtherUser { given: String, certified: String },
    /// Prefixes do not make sense together.
    #[error(transparent)]
    Scope(#[from] scope::ScopeError),
    /// The file cannot be read.
    #[error("read the configuration {place}: {source}")]
    Read {
        /// Which.
        place: String,
        /// Why not.
        source: std::io::Error,
    },
    /// A password cannot be used.
    #[error("the password in {place}: {why}")]
    Password {
        /// The file or the variable.
        place: String,
        /// Why it is invalid.
        why: String,
    },
    /// The file is malformed.
    #[error("read the configuration {}: {why}", path.display())]
    Parse {
        /// Which.
        path: PathBuf,
        /// The position and the kind of the error.
        why: String,
    },
}

impl From<ConfigError> for Fatal {
    fn from(error: ConfigError) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}
