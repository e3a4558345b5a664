//! Reads a member's command-line flags from `/debug/vars` at its client URL. IO. Used by the
//! preflight checks and by status, for example to find how much log a member retains.
//!
//! Settings from the environment or a configuration file are not visible there.
//!
//! # Source
//! etcd 3.4 to 3.7 `etcdhttp` serveVars, with the `cmdline` of Go's package `expvar`.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use serde::Deserialize;

use super::member_queries::{FetchError, fetch};
use crate::tls::Tls;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Flags {
    cmdline: Vec<String>,
    /// Raft's status, including the leader's progress for each member.
    #[serde(rename = "raft.status", default)]
    raft: serde_json::Value,
}

impl Flags {
    pub async fn fetch(tls: Option<&Tls>, url: &str, limit: Duration) -> Result<Self, FetchError> {
        let reply = fetch(tls, url, "/debug/vars", limit).await?;
        serde_json::from_slice(&reply.body).map_err(FetchError::NotEtcd)
    }

    /// Also accepts the `experimental-` form of the flag. The last occurrence wins.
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

    /// How many entries the member retains when it compacts its raft log, regardless of any
    /// follower's progress. The default is etcd's `DefaultSnapshotCatchUpEntries`.
    pub fn catch_up_entries(&self) -> u64 {
        self.number("snapshot-catchup-entries").unwrap_or(5_000)
    }

    /// The match index of `member`. Only the leader reports it.
    pub fn acknowledged_by(&self, member: MemberId) -> Option<RaftIndex> {
        let index = self.raft.pointer(&format!("/progress/{:x}/match", member.0));
        index?.as_u64().map(RaftIndex)
    }

    pub fn number(&self, flag: &str) -> Option<u64> {
        self.value(flag).and_then(|value| value.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_parsed_like_the_go_flag_package() {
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
