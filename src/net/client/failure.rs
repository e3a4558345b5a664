//! Classifies etcd's errors by whether the request may have been applied. Pure.
//!
//! Callers use this to decide whether a retry is safe. Only an error that etcd returns before it
//! proposes the request, or when it applies the request, proves that the write had no effect.

use std::error::Error as _;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Command, Message, Side, ToMessage, message};
use tonic::Code;

use crate::client::{KnownError, known_error};
use crate::error_chain::own_message;
use crate::tls::is_caused_by_rejection;

/// Why a request failed. The `Display` messages assume that the cluster is the standby;
/// [`Failure::reason`] returns the bare message, for any cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum Failure {
    /// The request was not applied and will not be. A retry may succeed.
    NotApplied(Message),
    /// The request may have been applied, or may still be applied later.
    Unknown(Message),
    /// Like `Unknown`, but a server is running at the endpoint: the connection has failed because
    /// of a certificate, the scheme or the port.
    ConnectionRejected(Message),
    /// The standby is out of space. The request may have been applied nevertheless.
    NoSpace(Message),
    /// Not applied: the request exceeds the standby's size limit.
    TooLarge(Message),
    /// Not applied: a list in the transaction exceeds the standby's `--max-txn-ops`.
    TooManyOps(Message),
    /// Not applied: a key or lease that the standby should have is missing.
    Diverged(Message),
    /// Not applied: the standby has no such lease.
    LeaseNotFound(Message),
    /// Not applied: the requested change was already made.
    AlreadyDone(Message),
    /// Not applied, and a retry would fail too.
    Refused(Message),
}

impl Failure {
    /// Classifies an error of the `etcd-client` library.
    pub fn of(error: &etcd_client::Error) -> Self {
        if let etcd_client::Error::GRpcStatus(status) = error {
            let text = describe(status);
            if is_caused_by_rejection(status) {
                return Self::ConnectionRejected(text);
            }
            return Self::from_status(status.code(), text);
        }
        // All other errors are connection errors, which leave the outcome of the request unknown.
        Self::Unknown(Message::plain(error))
    }

    /// Classifies a gRPC status by its message, or else by its code.
    pub fn from_status(code: Code, message: impl ToMessage) -> Self {
        let text = message.to_message();
        for (error, meaning) in MEANINGS {
            if error.is_in(&text) {
                return meaning(text);
            }
        }
        match code {
            Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
            | Code::NotFound
            | Code::AlreadyExists => Self::Refused(text),
            Code::Ok
            | Code::Cancelled
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Aborted
            | Code::Internal
            | Code::DataLoss
            | Code::Unavailable => Self::Unknown(text),
        }
    }

    fn bare_message(&self) -> &Message {
        match self {
            Self::NotApplied(what)
            | Self::Unknown(what)
            | Self::ConnectionRejected(what)
            | Self::NoSpace(what)
            | Self::TooLarge(what)
            | Self::TooManyOps(what)
            | Self::Diverged(what)
            | Self::LeaseNotFound(what)
            | Self::AlreadyDone(what)
            | Self::Refused(what) => what,
        }
    }

    /// The bare message, which does not mention the cluster, as text for a log.
    pub fn reason(&self) -> &str {
        self.bare_message()
    }

    /// The bare message with its hints and commands, for use in another message.
    pub fn detail(&self) -> Message {
        self.bare_message().clone()
    }

    /// True if etcd has responded with this error.
    pub fn is(&self, error: KnownError) -> bool {
        error.is_in(self.reason())
    }

    /// True if the cluster requires a login or a new token.
    pub fn requires_login(&self) -> bool {
        known_error::requires_login(self.reason())
    }

    /// True if the cluster rejected the credentials, or requires some and got none.
    pub fn is_login_rejected(&self) -> bool {
        self.is(KnownError::AUTHENTICATION_FAILED) || self.requires_login()
    }

    /// True if the user is authenticated but does not have the required permission.
    pub fn is_permission_denied(&self) -> bool {
        self.is(KnownError::PERMISSION_DENIED)
    }

    /// True if a read has failed because its revision is compacted.
    pub fn is_compacted(&self) -> bool {
        self.is(KnownError::COMPACTED)
    }

    /// True if the cluster responded, but does not serve this caller. etcd 3.6.11 rejects a status
    /// request with "user name not found" if the client certificate names no user.
    pub fn is_access_denied(&self) -> bool {
        let is_unknown = self.is(KnownError::USER_NOT_FOUND);
        self.requires_login() || self.is_permission_denied() || is_unknown
    }

    /// Adds the endpoint to the message, for failures that may be specific to one endpoint.
    #[must_use]
    pub fn with_endpoint(self, endpoint: &str) -> Self {
        let host = endpoint.rsplit('/').next().unwrap_or(endpoint);
        match self {
            Self::Unknown(what) if what.contains(host) => Self::Unknown(what),
            Self::NotApplied(what) => {
                Self::NotApplied(what.with_detail(&format!(" from {endpoint}")))
            }
            Self::Unknown(what) => Self::Unknown(what.with_detail(&format!(" from {endpoint}"))),
            same @ (Self::ConnectionRejected(_)
            | Self::NoSpace(_)
            | Self::TooLarge(_)
            | Self::TooManyOps(_)
            | Self::Diverged(_)
            | Self::LeaseNotFound(_)
            | Self::AlreadyDone(_)
            | Self::Refused(_)) => same,
        }
    }

    /// True if a retry at another endpoint may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::NotApplied(_) | Self::Unknown(_) | Self::ConnectionRejected(_))
    }
}

impl ToMessage for Failure {
    fn to_message(&self) -> Message {
        match self {
            Self::NoSpace(what) => message![
                "the standby is out of space ({what})",
                hint = "compact and defragment it or raise --quota-backend-bytes, then clear the \
                        alarm with ",
                Command::etcdctl(Side::Standby, "alarm disarm")
            ]
            .with_id("standby-out-of-space"),
            Self::Diverged(what) => message![
                "the standby is missing data that this stream wrote ({what}): another client \
                 writes to the standby",
                hint = "stop that client, then run ",
                Command::syncer("resync")
            ]
            .with_id("standby-diverged"),
            Self::LeaseNotFound(what) => message![
                "the standby is missing a lease that this stream granted ({what}): the lease \
                 expired or was revoked there, which deleted its keys",
                hint = "to restore the keys, run ",
                Command::syncer("resync")
            ]
            .with_id("standby-lease-missing"),
            Self::Refused(what) => {
                message!["the standby rejected the request: ", what].or_id("standby-rejected")
            }
            Self::NotApplied(what) => {
                message!["not applied: ", what].with_id("request-not-applied")
            }
            Self::Unknown(what) | Self::ConnectionRejected(what) => {
                message!["no response: ", what].with_id("no-response")
            }
            Self::TooLarge(what) => message!["the request is too large for the standby: ", what]
                .with_id("request-too-large"),
            Self::TooManyOps(what) => {
                message!["the transaction has too many operations for the standby: ", what]
                    .with_id("too-many-operations")
            }
            Self::AlreadyDone(what) => message!["already done: ", what].with_id("already-done"),
        }
    }
}

/// For commands that exit on the first failure.
impl From<Failure> for Fatal {
    fn from(failure: Failure) -> Self {
        if failure.is_retryable() {
            let message = message!["the standby does not respond: ", failure.detail()];
            return Self::new(Cause::CannotTell, message);
        }
        Self::new(Cause::StandbyRefuses, failure)
    }
}

/// The status of a broken connection says only "transport error", so this adds the root cause.
fn describe(status: &tonic::Status) -> Message {
    let summary = status.message();
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    let Some(root_cause) = causes.last().map(own_message) else {
        return summary.into();
    };
    // tonic may have copied the cause into the summary, where its hints are only text.
    match summary.split_once(&*root_cause) {
        Some((before, after)) => message![before, root_cause, after],
        None => message![summary, ": ", root_cause],
    }
}

type MakeFailure = fn(Message) -> Failure;

/// The errors whose gRPC code does not tell the failure.
const MEANINGS: [(KnownError, MakeFailure); 19] = [
    // For a user without a password, etcd returns this error without a specific gRPC code.
    (KnownError::AUTHENTICATION_FAILED, Failure::Refused),
    (KnownError::NO_SPACE, Failure::NoSpace),
    (KnownError::REQUEST_TOO_LARGE, Failure::TooLarge),
    (KnownError::TOO_MANY_OPS, Failure::TooManyOps),
    (KnownError::KEY_NOT_FOUND, Failure::Diverged),
    (KnownError::LEASE_NOT_FOUND, Failure::LeaseNotFound),
    (KnownError::LEASE_ALREADY_EXISTS, Failure::AlreadyDone),
    (KnownError::COMPACTED, Failure::AlreadyDone),
    (KnownError::NOT_PRIMARY_LESSOR, Failure::NotApplied),
    (KnownError::APPLIED_INDEX_TIMEOUT, Failure::NotApplied),
    (KnownError::TOO_MANY_REQUESTS, Failure::NotApplied),
    (KnownError::INVALID_AUTH_TOKEN, Failure::NotApplied),
    (KnownError::OLD_AUTH_REVISION, Failure::NotApplied),
    (KnownError::USER_EMPTY, Failure::NotApplied),
    (KnownError::NO_LEADER, no_leader),
    (KnownError::PROPOSAL_DROPPED, Failure::NotApplied),
    (KnownError::NOT_CAPABLE, Failure::NotApplied),
    (KnownError::NOT_SUPPORTED_FOR_LEARNER, Failure::NotApplied),
    (KnownError::CORRUPT, Failure::NotApplied),
];

fn no_leader(text: Message) -> Failure {
    Failure::NotApplied(
        text.with_detail(
            " (a majority of the members must be running and able to reach each other)",
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_user_is_no_sign_of_an_unreachable_member() {
        let denied = |code, text| Failure::from_status(code, text).is_access_denied();
        assert!(denied(Code::FailedPrecondition, "etcdserver: user name not found"));
        assert!(denied(Code::PermissionDenied, "etcdserver: permission denied"));
        assert!(!denied(Code::Unavailable, "etcdserver: no leader"));
    }

    #[test]
    fn broken_connection_reports_its_root_cause() {
        let mut status = tonic::Status::unknown("transport error");
        let cause = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
        status.set_source(std::sync::Arc::new(cause));
        let failure = Failure::of(&etcd_client::Error::GRpcStatus(status));
        assert_eq!(failure.reason(), "transport error: connection reset");
    }

    #[test]
    fn etcd_errors_are_classified_by_message_and_code() {
        for (code, message, expected) in [
            (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", "no space"),
            (Code::ResourceExhausted, "etcdserver: too many requests", "not applied"),
            (
                Code::ResourceExhausted,
                "grpc: received message larger than max (3 vs. 2)",
                "too large",
            ),
            (
                Code::OutOfRange,
                "Error, decoded message length too large: found 3 bytes, the limit is: 2 bytes",
                "too large",
            ),
            (Code::InvalidArgument, "etcdserver: request is too large", "too large"),
            (
                Code::InvalidArgument,
                "etcdserver: too many operations in txn request",
                "too many ops",
            ),
            (Code::InvalidArgument, "etcdserver: duplicate key given in txn request", "refused"),
            (Code::InvalidArgument, "etcdserver: key not found", "diverged"),
            (Code::NotFound, "etcdserver: requested lease not found", "lease not found"),
            (Code::FailedPrecondition, "etcdserver: lease already exists", "already"),
            (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted", "already"),
            (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
                "refused",
            ),
            (Code::OutOfRange, "etcdserver: too large lease TTL", "refused"),
            (Code::Unknown, "not a primary lessor", "not applied"),
            (Code::Unavailable, "etcdserver: no leader", "not applied"),
            (Code::Unknown, "raft proposal dropped", "not applied"),
            (Code::Unavailable, "etcdserver: request timed out", "unknown"),
            (
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
                "unknown",
            ),
            (Code::DeadlineExceeded, "context deadline exceeded", "unknown"),
            (Code::Unavailable, "connection refused", "unknown"),
            (Code::PermissionDenied, "etcdserver: permission denied", "refused"),
            (Code::DataLoss, "etcdserver: corrupt cluster", "not applied"),
            (Code::Unauthenticated, "etcdserver: invalid auth token", "not applied"),
            (Code::InvalidArgument, "etcdserver: revision of auth store is old", "not applied"),
            (Code::Unknown, "auth: revision in header is old", "not applied"),
            (Code::InvalidArgument, "etcdserver: user name is empty", "not applied"),
            (
                Code::InvalidArgument,
                "etcdserver: authentication failed, invalid user ID or password",
                "refused",
            ),
        ] {
            let name = match Failure::from_status(code, message) {
                Failure::NotApplied(_) => "not applied",
                Failure::Unknown(_) | Failure::ConnectionRejected(_) => "unknown",
                Failure::NoSpace(_) => "no space",
                Failure::TooLarge(_) => "too large",
                Failure::TooManyOps(_) => "too many ops",
                Failure::Diverged(_) => "diverged",
                Failure::LeaseNotFound(_) => "lease not found",
                Failure::AlreadyDone(_) => "already",
                Failure::Refused(_) => "refused",
            };
            assert_eq!(name, expected, "{message}");
        }
    }
}
