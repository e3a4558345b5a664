//! Validates and loads the TLS options of one kind of connection. Every group of options with TLS
//! settings uses this.

use std::path::PathBuf;

use etcd_syncer_base::command_hints::ConnectionFlags;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_net::tls::{KeyPairPaths, Link, MinVersion, Tls, TlsSettings};

use super::error::needs;

/// The TLS options common to all connections.
pub(super) struct TlsOptions {
    pub(super) link: Link,
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) trusted_ca: Option<PathBuf>,
    pub(super) skip_verify: bool,
    pub(super) min_version: MinVersion,
}

impl TlsOptions {
    /// For a peer connection with TLS and without TLS options: takes the files of the same
    /// cluster's client connection.
    pub(super) fn or_files_of(self, client: Option<&ConnectionFlags>, is_tls: bool) -> Self {
        let Some(client) = client.filter(|_| is_tls && self.given().is_none()) else {
            return self;
        };
        let file = |name| client.file(name).map(PathBuf::from);
        Self { cert: file("cert"), key: file("key"), trusted_ca: file("cacert"), ..self }
    }

    /// Loads the TLS configuration. `url` is an `https://` URL of the connection. Without one, TLS
    /// options are an error, because the operator would wrongly rely on them; only the status
    /// address needs no such URL. `more` adds the settings specific to this connection.
    pub(super) fn load(
        self,
        url: Option<&String>,
        more: impl FnOnce(TlsSettings) -> TlsSettings,
    ) -> Result<Option<Tls>, Fatal> {
        let options = self.link.options();
        let url = match (url, self.given()) {
            (Some(url), _) => url.as_str(),
            (None, Some(option)) if self.link != Link::Status => {
                return Err(fatal![
                    Cause::Usage,
                    "{option} is set, but none of the URLs that it applies to starts with \
                     https://, so connections would not be encrypted",
                    hint = "use https:// in the URLs, or remove the option"
                ]
                .about_option(option));
            }
            (None, Some(option)) => option,
            (None, None) => return Ok(None),
        };
        let pair = match (self.cert, self.key) {
            (Some(cert), Some(key)) => Some(KeyPairPaths { cert, key }),
            (None, None) => None,
            (Some(_), None) => return Err(needs(options.cert, options.key)),
            (None, Some(_)) => return Err(needs(options.key, options.cert)),
        };
        if self.link != Link::Status && self.trusted_ca.is_none() && !self.skip_verify {
            let (trusted_ca, skip_verify) = (options.trusted_ca, options.skip_verify);
            return Err(fatal![
                Cause::Usage,
                "{url} needs {trusted_ca}",
                hint = "set it to the CA that signed the server's certificate, or skip certificate \
                        verification with {skip_verify} (insecure)"
            ]
            .about_option(trusted_ca));
        }
        let is_server = matches!(self.link, Link::Peer | Link::Status);
        if is_server && pair.is_none() && !self.skip_verify {
            return Err(needs(url, options.cert));
        }
        let settings = TlsSettings {
            pair,
            trusted_ca: self.trusted_ca.filter(|_| !self.skip_verify),
            min_version: self.min_version,
            ..TlsSettings::new(self.link)
        };
        Tls::load(more(settings)).map(Some)
    }

    /// The name of the first TLS option that is set.
    pub(super) fn given(&self) -> Option<&'static str> {
        let options = self.link.options();
        [
            (options.cert, self.cert.is_some()),
            (options.key, self.key.is_some()),
            (options.trusted_ca, self.trusted_ca.is_some()),
            (options.skip_verify, self.skip_verify),
        ]
        .into_iter()
        .find_map(|(option, is_given)| is_given.then_some(option))
    }
}
