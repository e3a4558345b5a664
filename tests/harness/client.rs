//! Creates etcd clients for tests, and keeps the credentials that they need for secured clusters.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use etcd_client::{Client, ConnectOptions, Error};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{ClusterOptions, Role};
use etcd_syncer_replica::standby::EtcdStandby;
use tonic::Code;

use super::secured_cluster::Access;

/// The request timeout of clients from [`connect`].
pub(crate) const REQUEST_WITHIN: Duration = Duration::from_secs(5);

/// Creates etcd-syncer's own standby client, for tests that call the library directly.
pub fn standby(endpoints: Vec<String>, session: AuthSession) -> EtcdStandby {
    let options = ClusterOptions {
        role: Role::STANDBY,
        endpoints,
        timeout: REQUEST_WITHIN,
        retry_timeout: Duration::ZERO,
        needs_leader: true,
    };
    EtcdStandby::new(etcd_syncer_net::client::Cluster::new(options, session))
}

/// The harness's credentials for each secured cluster, by endpoint.
static ACCESS: Mutex<Option<HashMap<String, Access>>> = Mutex::new(None);

/// Registers the credentials that [`connect`] uses for `endpoint`.
pub(crate) fn remember_access(endpoint: String, access: Access) {
    let mut known = ACCESS.lock().unwrap_or_else(PoisonError::into_inner);
    known.get_or_insert_default().insert(endpoint, access);
}

/// Creates a client for `endpoints` with a request timeout of 5 seconds. On a secured cluster it
/// authenticates as root. It connects lazily, unless it has to log in with a password.
///
/// # Errors
/// If an endpoint is malformed or rejects the password.
pub async fn connect<E: AsRef<str>>(endpoints: &[E]) -> Result<Client> {
    let mut options = ConnectOptions::new()
        .with_connect_timeout(Duration::from_secs(2))
        .with_timeout(REQUEST_WITHIN);
    let access = endpoints.first().and_then(|endpoint| {
        let known = ACCESS.lock().unwrap_or_else(PoisonError::into_inner);
        known.as_ref()?.get(endpoint.as_ref()).cloned()
    });
    let mut with_login = None;
    if let Some(Access { tls, password }) = access {
        options = options.with_tls(tls);
        with_login = password.map(|password| options.clone().with_user("root", password));
    }
    let first = with_login.unwrap_or_else(|| options.clone());
    let mut connected = Box::pin(Client::connect(endpoints, Some(first))).await;
    // A seed has auth disabled until replication starts.
    if matches!(&connected, Err(error) if error.to_string().contains("is not enabled")) {
        connected = Box::pin(Client::connect(endpoints, Some(options))).await;
    }
    connected.with_context(|| {
        let names: Vec<&str> = endpoints.iter().map(AsRef::as_ref).collect();
        format!("cannot make a client for {}", names.join(", "))
    })
}

/// Whether `error` means that no response arrived, so the request may or may not have been applied.
pub fn is_unavailable(error: &Error) -> bool {
    if let Error::GRpcStatus(status) = error {
        return matches!(
            status.code(),
            Code::Unavailable
                | Code::DeadlineExceeded
                | Code::Cancelled
                | Code::Unknown
                | Code::Internal
                | Code::Aborted
        );
    }
    matches!(error, Error::TransportError(_) | Error::IoError(_))
}
