//! Finds out whom a cluster admits, with reads that add nothing to its raft log.

use bytes::Bytes;
use etcd_client::proto::PbRangeResponse;
use etcd_syncer_base::etcd::pb::etcdpb::RangeRequest;
use etcd_syncer_base::text::ToMessage as _;

use super::auth_token::Token;
use super::{Cluster, Failure};

const RANGE: &str = "/etcdserverpb.KV/Range";
/// etcd ignores a token while auth is disabled, and otherwise prefers it to the certificate's user.
const INVALID_TOKEN: &str = "etcd-syncer-probe";

impl Cluster {
    /// True if a client without a certificate and without a login can read at the current endpoint.
    pub async fn admits_anyone(&self) -> Result<bool, Failure> {
        let tls = self.session().tls().map(|tls| tls.without_certificate()).transpose();
        let tls = tls.map_err(|error| Failure::Refused(error.to_message()))?;
        let session = self.session().without_login().with_tls(tls);
        match self.member(self.endpoint()).with_session(session).read_header().await {
            Ok(_) => Ok(true),
            Err(failure) if failure.is_access_denied() => Ok(false),
            // A server may reject a missing certificate by just closing the connection.
            Err(_) if self.has_certificate() => self.identify().await.map(|_| false),
            Err(failure) => Err(failure),
        }
    }

    /// Like [`Self::is_auth_enabled`], for a caller that asks often. While auth is disabled, no
    /// request fails, so etcd's alert for failed requests stays silent.
    pub async fn has_enabled_auth(&self) -> Result<bool, Failure> {
        let anonymous = self.with_session(self.session().without_login());
        let mut connection = self.connection_without_login().await?;
        let token =
            if self.has_certificate() { Token::fixed(INVALID_TOKEN) } else { Token::default() };
        connection.channel.token = token;
        let key = Bytes::from_static(b"-");
        let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        let read: Result<PbRangeResponse, _> = anonymous.send_on(&connection, RANGE, request).await;
        match read {
            Err(failure) if failure.is_access_denied() => anonymous.is_auth_enabled().await,
            read => read.map(|_| false),
        }
    }

    pub fn has_certificate(&self) -> bool {
        self.session().tls().is_some_and(|tls| tls.has_certificate())
    }
}
