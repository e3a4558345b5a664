//! TCP and TLS connections for all of etcd-syncer's clients and servers. The directory contains
//! certificate loading and reloading, verification by Go's rules, the diagnosis of failed
//! connections, and a small HTTP/1 client and server.
//!
//! ```text
//! files --> Material (local certificate, trusted CAs) --> one handshake --> Stream
//!   ^                                                         |
//!   +-- reloaded when they change (Tls)                       +--> ConnectionError
//! ```
//!
//! Session resumption and the system's CA store are deliberately not used: trust is always
//! explicit.

mod address;
mod certificate;
mod config;
mod ends;
mod error;
mod fault;
mod files;
mod handshake;
pub mod http;
mod key;
mod link;
mod ours;
mod port;
mod probe;
mod store;
mod stream;
mod target;
mod trust;
mod verifier;
mod x509;

pub use error::ConnectionError;
pub use files::{FilesError, shown as shown_path};
pub use link::{Link, MinVersion, Pair, TlsSettings};
pub use port::Port;
pub use store::{Alarm, Tls, TlsView};
pub use stream::{Refusal, Stream};
pub use target::{Target, UrlError};

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
