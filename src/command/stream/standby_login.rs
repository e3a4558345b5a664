//! Logs in to a standby whose promotion may have replaced the stream's user.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::promoted_user;
use etcd_syncer_replica::standby::{EtcdStandby, Failure};
use parking_lot::Mutex;

/// The session of each user. Connections share them, because each login costs a password hash.
#[derive(Debug, Default)]
pub struct StandbyLogins {
    sessions: Mutex<BTreeMap<String, AuthSession>>,
}

pub struct StandbyConnection {
    /// The configuration with the login and the endpoint that have worked.
    pub config: ClusterConfig,
    pub standby: EtcdStandby,
    pub cluster: ClusterId,
}

/// What a connection does if the standby rejects its password.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnRejection {
    Fail,
    UseCertificate,
}

impl StandbyLogins {
    /// Connects to the standby as the stream's user, or else as the user that replaces it in a
    /// promotion: an unfinished promotion may already have removed the stream's user.
    ///
    /// The client certificate's user is the last resort. It may be able to read and write, but the
    /// steps that manage users need a password that the standby accepts.
    pub async fn connect(&self, standby: &ClusterConfig) -> Result<StandbyConnection, Failure> {
        let user = &standby.user;
        let base = &standby.session;
        let log_in = |name: &str| {
            let session = self.session(base, name);
            connect_as(standby, session, OnRejection::Fail)
        };
        let as_own = match log_in(user).await {
            Ok(connected) => return Ok(connected),
            Err(failure) => failure,
        };
        let as_promoted = match log_in(&promoted_user(user)).await {
            Ok(connected) => return Ok(connected),
            Err(failure) => failure,
        };
        if as_own.is_retryable() {
            return Err(as_own);
        }
        if as_promoted.is_retryable() {
            return Err(as_promoted);
        }
        // A new session, because the shared one may still have the token of a removed user.
        let session = base.as_user(user);
        if !session.has_unused_password() {
            return Err(as_own);
        }
        connect_as(standby, session, OnRejection::UseCertificate).await
    }

    /// A login for a user.
    fn session(&self, base: &AuthSession, user: &str) -> AuthSession {
        let mut sessions = self.sessions.lock();
        let session = sessions.entry(user.to_owned());
        session.or_insert_with(|| base.as_user(user)).clone()
    }
}

async fn connect_as(
    config: &ClusterConfig,
    session: AuthSession,
    on_rejection: OnRejection,
) -> Result<StandbyConnection, Failure> {
    let client = ClusterConfig { session, ..config.clone() };
    let standby = client.open();
    match standby.cluster().require_password_login().await {
        Err(Failure::Refused(_)) if on_rejection == OnRejection::UseCertificate => {}
        login => login?,
    }
    let header = match standby.cluster().find_reachable_endpoint().await {
        // The search tries only once, and etcd can deny a request just after a change of users.
        Err(Failure::NotApplied(_)) if client.session.may_be_denied_wrongly() => {
            standby.cluster().read_header().await?
        }
        found => found?,
    };
    Ok(StandbyConnection {
        config: client.starting_at(standby.endpoint()),
        standby,
        cluster: header.cluster,
    })
}
