//! Reads a member's command-line flags from its client URL. IO.
//!
//! Settings from the environment or a configuration file are not visible there.
//!
//! # Source
//! etcd 3.4 to 3.7 `etcdhttp` serveVars, with the `cmdline` of Go's package `expvar`.

use std::time::Duration;

use serde::Deserialize;

use super::members::{FetchError, fetch};
use crate::etcd::ids::{MemberId, RaftIndex};
use crate::tls::Tls;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Flags {
    cmdline: Vec<String>,
    /// The same answer has raft's view of the other members.
    #[serde(rename = "raft.status", default)]
    raft: serde_json::Value,
}

impl Flags {
    pub async fn fetch(tls: Option<&Tls>, url: &str, limit: Duration) -> Result<Self, FetchError> {
        let reply = fetch(tls, url, "/debug/vars", limit).await?;
        serde_json::from_slice(&reply.body).map_err(FetchError::NotEtcd)
    }

    /// Also accepts the `experimental-` form of the flag. The last occurrence wins.
    #[must_use]
    pub fn value(&self, flag: &str) -> Option<&str> {
        let mut found = None;
        let mut words = self.cmdline.iter().skip(1);
        while let Some(word) = words.next() {
            let name = word.trim_start_matches('-');
            let name = name.strip_prefix("experimental-").unwrap_or(name);
            match name.split_once('=') {
                Some((name, value)) if name == flag => found = Some(value),
                None if name == flag => found = words.next().map(String::as_str),
                Some(_) | None => {}
            }
        }
        found
    }

    /// The entries that the member keeps when it cuts its log. The default is etcd's
    /// `DefaultSnapshotCatchUpEntries`.
    #[must_use]
    pub fn log_kept(&self) -> u64 {
        self.number("snapshot-catchup-entries").unwrap_or(5_000)
    }

    /// The highest index that another member has acknowledged; only the leader knows it.
    #[must_use]
    pub fn acknowledged_by(&self, member: MemberId) -> Option<RaftIndex> {
        let index = self
            .raft
            .pointer(&format!("/progress/{:x}/match", member.0));
        index?.as_u64().map(RaftIndex)
    }

    #[must_use]
    pub fn number(&self, flag: &str) -> Option<u64> {
        self.value(flag).and_then(|value| value.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_as_go_does() {
        let cmdline = "etcd --name a --max-txn-ops=12 -experimental-snapshot-catchup-entries 7 \
                       --max-txn-ops=13 --pre-vote --quota-backend-bytes=x";
        let json = serde_json::json!({"cmdline": cmdline.split(' ').collect::<Vec<_>>(), "x": 1});
        let flags: Flags = serde_json::from_value(json).unwrap();
        assert_eq!(flags.value("name"), Some("a"));
        assert_eq!(flags.number("max-txn-ops"), Some(13));
        assert_eq!(flags.number("snapshot-catchup-entries"), Some(7));
        for unknown in ["quota-backend-bytes", "etcd", "a"] {
            assert_eq!(flags.number(unknown), None, "{unknown}");
        }
    }
}
