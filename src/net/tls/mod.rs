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

mod certificate;
mod certificate_error;
mod client_address;
mod diagnose;
mod error;
mod handshake;
pub mod http_client;
mod http_server;
mod pem_files;
mod private_key;
mod protocol_probe;
mod reload;
mod rustls_config;
mod self_check;
mod server_certificates;
mod server_profile;
mod server_url;
mod settings;
mod stream;
mod trust;
mod verifier;
mod x509;

pub use error::{ConnectionError, is_caused_by_rejection};
pub use http_server::HttpServer;
pub use pem_files::shown as shown_path;
pub use reload::{CertificateAlarm, CertificateStatus, Tls};
pub use rustls_config::client_trusting;
pub use server_profile::ServerProfile;
pub use server_url::{Target, login_in_url};
pub use settings::{KeyPairPaths, Link, MinVersion, TlsSettings};
pub use stream::{Refusal, Stream};
pub use verifier::Issuers;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, kx_group};

#[expect(deprecated, reason = "ring has no post-quantum key exchange, which no etcd requires")]
fn provider() -> Arc<CryptoProvider> {
    // The order of etcd's own clients. rustls prefers P-384, which costs both sides far more.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// Selects the same cryptography for libraries that configure TLS themselves, such as reqwest.
pub fn install_default_provider() {
    let _is_first = Arc::unwrap_or_clone(provider()).install_default();
}
