//! The errors of etcd's client API that etcd-syncer distinguishes, and the texts that identify
//! them. Pure.
//!
//! The texts are needed because gRPC codes are ambiguous: `ResourceExhausted` stands for no space,
//! too many requests and a message that is too large.
//!
//! # Source
//! etcd `api/v3rpc/rpctypes/error.go`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownError {
    /// A wrong password or an unknown user.
    AuthenticationFailed,
    /// Accompanies `AuthenticationFailed` for a user that has no password.
    NoPasswordUser,
    AuthNotEnabled,
    PermissionDenied,
    InvalidAuthToken,
    /// The second text is that of versions before 3.4.19 and 3.5.2.
    OldAuthRevision,
    UserEmpty,
    UserNotFound,
    RoleNotFound,
    UserAlreadyExists,
    RoleAlreadyExists,
    RoleNotGranted,
    PermissionNotGranted,
    RootUserMissing,
    RootRoleMissing,
    InvalidAuthManagement,
    NoSpace,
    Corrupt,
    /// The texts of etcd, of its gRPC server and of tonic.
    RequestTooLarge,
    TooManyOps,
    KeyNotFound,
    Compacted,
    FutureRevision,
    LeaseNotFound,
    LeaseAlreadyExists,
    NotPrimaryLessor,
    AppliedIndexTimeout,
    TooManyRequests,
    NoLeader,
    ProposalDropped,
    NotCapable,
    NotSupportedForLearner,
    Unhealthy,
    MemberNotFound,
    DowngradeInProgress,
    InvalidDowngradeTarget,
    ClusterVersionNotFound,
}

impl KnownError {
    /// True if `message` reports this error. The message may have been extended since etcd sent it.
    pub fn is_in(self, message: &str) -> bool {
        self.texts().iter().any(|text| message.contains(text))
    }

    fn texts(self) -> &'static [&'static str] {
        match self {
            Self::AuthenticationFailed => &["authentication failed"],
            Self::NoPasswordUser => &["no password user"],
            Self::AuthNotEnabled => &["authentication is not enabled"],
            Self::PermissionDenied => &["permission denied"],
            Self::InvalidAuthToken => &["invalid auth token"],
            Self::OldAuthRevision => {
                &["revision of auth store is old", "revision in header is old"]
            }
            Self::UserEmpty => &["user name is empty"],
            Self::UserNotFound => &["user name not found"],
            Self::RoleNotFound => &["role name not found"],
            Self::UserAlreadyExists => &["user name already exists"],
            Self::RoleAlreadyExists => &["role name already exists"],
            Self::RoleNotGranted => &["role is not granted to the user"],
            Self::PermissionNotGranted => &["permission is not granted to the role"],
            Self::RootUserMissing => &["root user does not exist"],
            Self::RootRoleMissing => &["root user does not have root role"],
            Self::InvalidAuthManagement => &["invalid auth management"],
            Self::NoSpace => &["database space exceeded"],
            Self::Corrupt => &["corrupt cluster"],
            Self::RequestTooLarge => {
                &["request is too large", "larger than max", "message length too large"]
            }
            Self::TooManyOps => &["too many operations in txn request"],
            Self::KeyNotFound => &["key not found"],
            Self::Compacted => &["required revision has been compacted"],
            Self::FutureRevision => &["is a future revision"],
            Self::LeaseNotFound => &["requested lease not found"],
            Self::LeaseAlreadyExists => &["lease already exists"],
            Self::NotPrimaryLessor => &["not a primary lessor"],
            Self::AppliedIndexTimeout => &["waiting for the applied index"],
            Self::TooManyRequests => &["too many requests"],
            Self::NoLeader => &["no leader"],
            Self::ProposalDropped => &["raft proposal dropped"],
            Self::NotCapable => &["not capable"],
            Self::NotSupportedForLearner => &["rpc not supported for learner"],
            Self::Unhealthy => &["unhealthy cluster"],
            Self::MemberNotFound => &["member not found"],
            Self::DowngradeInProgress => &["downgrade job in progress"],
            Self::InvalidDowngradeTarget => &["invalid downgrade target version"],
            Self::ClusterVersionNotFound => &["cluster version not found"],
        }
    }
}

/// True if the request was not executed because it needs a new token.
pub(super) fn requires_login(message: &str) -> bool {
    let errors = [KnownError::InvalidAuthToken, KnownError::OldAuthRevision, KnownError::UserEmpty];
    errors.iter().any(|error| error.is_in(message))
}

/// Parses the limit from `received message larger than max (2097167 vs. 2097152)`.
pub fn exceeded_message_limit(message: &str) -> Option<u64> {
    let (_, numbers) = message.split_once("larger than max (")?;
    let (_, limit) = numbers.split_once(" vs. ")?;
    let (limit, _) = limit.split_once(')')?;
    limit.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_parsed_from_the_grpc_error() {
        let text = "grpc: received message larger than max (2097167 vs. 2097152)";
        assert_eq!(exceeded_message_limit(text), Some(2_097_152));
        for other in ["", "etcdserver: request is too large", "larger than max (1"] {
            assert_eq!(exceeded_message_limit(other), None, "{other:?}");
        }
    }
}
