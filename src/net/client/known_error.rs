//! The errors of etcd's client API that etcd-syncer distinguishes, and the texts that identify
//! them. Pure.
//!
//! The texts are needed because gRPC codes are ambiguous: `ResourceExhausted` stands for no space,
//! too many requests and a message that is too large.
//!
//! # Source
//! etcd `api/v3rpc/rpctypes/error.go`.

/// The texts, each of which identifies the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownError(&'static [&'static str]);

impl KnownError {
    /// A wrong password or an unknown user.
    pub const AUTHENTICATION_FAILED: Self = Self(&["authentication failed"]);
    /// Accompanies `AuthenticationFailed` for a user that has no password.
    pub const NO_PASSWORD_USER: Self = Self(&["no password user"]);
    pub const AUTH_NOT_ENABLED: Self = Self(&["authentication is not enabled"]);
    pub const PERMISSION_DENIED: Self = Self(&["permission denied"]);
    pub const INVALID_AUTH_TOKEN: Self = Self(&["invalid auth token"]);
    /// The second text is that of versions before 3.4.19 and 3.5.2.
    pub const OLD_AUTH_REVISION: Self =
        Self(&["revision of auth store is old", "revision in header is old"]);
    pub const USER_EMPTY: Self = Self(&["user name is empty"]);
    pub const USER_NOT_FOUND: Self = Self(&["user name not found"]);
    pub const ROLE_NOT_FOUND: Self = Self(&["role name not found"]);
    pub const USER_ALREADY_EXISTS: Self = Self(&["user name already exists"]);
    pub const ROLE_ALREADY_EXISTS: Self = Self(&["role name already exists"]);
    pub const ROLE_NOT_GRANTED: Self = Self(&["role is not granted to the user"]);
    pub const PERMISSION_NOT_GRANTED: Self = Self(&["permission is not granted to the role"]);
    pub const ROOT_USER_MISSING: Self = Self(&["root user does not exist"]);
    pub const ROOT_ROLE_MISSING: Self = Self(&["root user does not have root role"]);
    pub const INVALID_AUTH_MANAGEMENT: Self = Self(&["invalid auth management"]);
    pub const NO_SPACE: Self = Self(&["database space exceeded"]);
    pub const CORRUPT: Self = Self(&["corrupt cluster"]);
    /// The texts of etcd, of its gRPC server and of tonic.
    pub const REQUEST_TOO_LARGE: Self =
        Self(&["request is too large", "larger than max", "message length too large"]);
    pub const TOO_MANY_OPS: Self = Self(&["too many operations in txn request"]);
    pub const KEY_NOT_FOUND: Self = Self(&["key not found"]);
    pub const COMPACTED: Self = Self(&["required revision has been compacted"]);
    pub const FUTURE_REVISION: Self = Self(&["is a future revision"]);
    pub const LEASE_NOT_FOUND: Self = Self(&["requested lease not found"]);
    pub const LEASE_ALREADY_EXISTS: Self = Self(&["lease already exists"]);
    pub const NOT_PRIMARY_LESSOR: Self = Self(&["not a primary lessor"]);
    pub const APPLIED_INDEX_TIMEOUT: Self = Self(&["waiting for the applied index"]);
    pub const TOO_MANY_REQUESTS: Self = Self(&["too many requests"]);
    pub const NO_LEADER: Self = Self(&["no leader"]);
    pub const PROPOSAL_DROPPED: Self = Self(&["raft proposal dropped"]);
    pub const NOT_CAPABLE: Self = Self(&["not capable"]);
    pub const NOT_SUPPORTED_FOR_LEARNER: Self = Self(&["rpc not supported for learner"]);
    pub const UNHEALTHY: Self = Self(&["unhealthy cluster"]);
    pub const MEMBER_NOT_FOUND: Self = Self(&["member not found"]);
    pub const DOWNGRADE_IN_PROGRESS: Self = Self(&["downgrade job in progress"]);
    pub const INVALID_DOWNGRADE_TARGET: Self = Self(&["invalid downgrade target version"]);
    pub const CLUSTER_VERSION_NOT_FOUND: Self = Self(&["cluster version not found"]);

    /// True if `message` reports this error. The message may have been extended since etcd sent it.
    pub fn is_in(self, message: &str) -> bool {
        self.0.iter().any(|text| message.contains(text))
    }
}

/// True if the request was not executed because it needs a new token.
pub(super) fn requires_login(message: &str) -> bool {
    let errors =
        [KnownError::INVALID_AUTH_TOKEN, KnownError::OLD_AUTH_REVISION, KnownError::USER_EMPTY];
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
