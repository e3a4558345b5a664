//! Recognises etcd's errors about logins and tokens. Pure.

use tonic::{Code, Status};

/// True for etcd's response to a wrong password or an unknown user.
pub(super) fn is_rejected(status: &Status) -> bool {
    status.message().contains("authentication failed")
}

/// True if the request was not executed because it needs a new token.
#[must_use]
pub fn requires_login(message: &str) -> bool {
    LOGIN_TEXTS.iter().any(|text| message.contains(text))
}

/// True if users or roles changed while the request was queued, so a retry will succeed.
#[must_use]
pub fn is_stale_auth_revision(status: &Status) -> bool {
    status.message().contains("revision") && requires_login(status.message())
}

pub(super) fn is_auth_off(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition
        && status.message().contains("authentication is not enabled")
}

/// The error messages that call for a new token.
///
/// # Source
/// etcd `api/v3rpc/rpctypes/error.go`. The third is returned by versions before 3.4.19 and 3.5.2.
const LOGIN_TEXTS: [&str; 4] = [
    "invalid auth token",
    "revision of auth store is old",
    "revision in header is old",
    "user name is empty",
];
