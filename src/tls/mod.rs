//! Connections with and without TLS, and HTTP/1 over them.
//!
//! ```text
//! files --> Material (our certificate, whom we trust) --> one handshake --> Stream
//!   ^                                                          |
//!   +-- read again when they change (Tls)                      +--> ConnectionError
//! ```
//!
//! Deliberately absent: session resumption, and the system's CAs (trust is always explicit).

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
