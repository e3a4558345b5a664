//! The protobuf types generated from `proto/`, their few methods, and `Debug` implementations that
//! redact values and secrets.
//!
//! The `Debug` output of a put, a comparison, a log entry or a password request never contains the
//! value, payload, password or hash, at most its length.

pub mod request_op;

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

macro_rules! generated {
    ($name:ident, $doc:literal $(, $hand_written:item)?) => {
        #[doc = $doc]
        #[allow(
            unused_qualifications,
            clippy::all,
            clippy::pedantic,
            clippy::restriction
        )]
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));
            $($hand_written)?
        }
    };
}

generated!(raftpb, "Raft messages and entries.");
generated!(etcdpb, "Requests inside log entries.", pub use super::request_op::{self, RequestOp};);
generated!(storagepb, "Records of the WAL, `.snap` files and database.");
generated!(checkpointpb, "The checkpoint record.");
generated!(ledgerpb, "The records of the ledger.");
generated!(archivepb, "The records of an archive.");

/// A `Debug` that prints only the listed fields, and the length of the field after `len`.
macro_rules! redacted {
    ($module:ident::$name:ident { $($field:ident),* } $(len $hidden:ident)?) => {
        impl fmt::Debug for $module::$name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name))
                    $(.field(stringify!($field).trim_start_matches("r#"), &self.$field))*
                    $(.field(concat!(stringify!($hidden), "_bytes"), &self.$hidden.len()))?
                    .finish_non_exhaustive()
            }
        }
    };
}

redacted!(raftpb::Entry { r#type, term, index } len data);
redacted!(raftpb::Snapshot { metadata } len data);
redacted!(storagepb::Record { r#type, crc } len data);
redacted!(storagepb::SnapFile { crc } len data);
redacted!(storagepb::KeyValue { key, mod_revision } len value);
redacted!(etcdpb::PutRequest { key, lease, prev_kv, ignore_value, ignore_lease } len value);
redacted!(etcdpb::AuthenticateRequest { name });
redacted!(etcdpb::AuthenticateResponse {});
redacted!(etcdpb::AuthUserAddRequest { name, options });
redacted!(etcdpb::AuthUserChangePasswordRequest { name });
redacted!(etcdpb::StoredUser { name, roles });

impl fmt::Debug for etcdpb::Compare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use etcdpb::compare::TargetUnion;
        let mut shown = f.debug_struct("Compare");
        shown.field("result", &self.result).field("target", &self.target).field("key", &self.key);
        match &self.target_union {
            Some(TargetUnion::Value(value)) => shown.field("value_bytes", &value.len()),
            Some(
                TargetUnion::Version(n)
                | TargetUnion::CreateRevision(n)
                | TargetUnion::ModRevision(n)
                | TargetUnion::Lease(n),
            ) => shown.field("operand", n),
            None => shown.field("operand", &"none"),
        };
        shown.field("range_end", &self.range_end).finish()
    }
}

impl raftpb::Message {
    /// The index of an append's last entry or, if it has no entries, the preceding index.
    pub fn last_index(&self) -> u64 {
        self.entries.last().map_or(self.index, |entry| entry.index)
    }

    pub fn snapshot_metadata(&self) -> Option<&raftpb::SnapshotMetadata> {
        self.snapshot.as_ref()?.metadata.as_ref()
    }
}

impl fmt::Display for checkpointpb::Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An out-of-range time is shown as the Unix epoch.
        let since = UNIX_EPOCH.checked_add(Duration::from_secs(self.since));
        let since = humantime::format_rfc3339_seconds(since.unwrap_or(UNIX_EPOCH));
        write!(f, "since {since} by {}", self.url)
    }
}

// prost does not derive `Eq` for a message with a repeated message field.
impl Eq for checkpointpb::ZooKeeper {}
