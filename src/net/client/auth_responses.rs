//! Recognises etcd's errors about logins and tokens. Pure.

use tonic::{Code, Status};

use super::KnownError;

/// True for etcd's response to a wrong password or an unknown user.
pub(super) fn is_rejected(status: &Status) -> bool {
    KnownError::AuthenticationFailed.is_in(status.message())
}

/// True if the request was not executed because it needs a new token.
pub fn requires_login(message: &str) -> bool {
    let errors = [KnownError::InvalidAuthToken, KnownError::OldAuthRevision, KnownError::UserEmpty];
    errors.iter().any(|error| error.is_in(message))
}

/// True if users or roles changed while the request was queued, so a retry will succeed.
pub fn is_stale_auth_revision(status: &Status) -> bool {
    KnownError::OldAuthRevision.is_in(status.message())
}

pub(super) fn is_auth_off(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && KnownError::AuthNotEnabled.is_in(status.message())
}
