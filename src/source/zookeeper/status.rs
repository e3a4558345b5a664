//! The status that the ZooKeeper source publishes for the status page. Pure.

use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Message, ToMessage, message};
use etcd_syncer_model::ledger::checkpoint::zookeeper::Census;
use etcd_syncer_net::zookeeper::Watches;
use etcd_syncer_replica::standby::shared::KeySample;
use tokio::time::Instant;

#[derive(Clone, Debug, Default)]
pub struct ZooKeeperView {
    /// Why there is no session.
    pub error: Option<Message>,
    pub server: String,
    pub watches: Watches,
    pub zxid: i64,
    /// When the last successful `sync` request was sent.
    pub synced: Option<Instant>,
    /// Every event before this time has been handled.
    pub handled: Option<Instant>,
    /// Reads still pending for events, or for the first comparison of a session.
    pub backlog: usize,
    pub is_compared: bool,
    /// The first copy of the stream is complete.
    pub is_copied: bool,
    pub nodes: Census,
    /// Keys whose nodes no longer exist.
    pub missing: usize,
    /// Keys that were replicated under earlier prefixes and are now out of scope.
    pub outside: usize,
    pub held: Option<HeldDeletions>,
    pub absent_prefixes: KeySample,
    pub unreadable: KeySample,
    pub too_large: KeySample,
    /// etcd's error for the last oversized node, with the flag to raise.
    pub refusal: Message,
    pub has_applications: bool,
    pub reads: u64,
    pub failures: u64,
    /// Changes that a comparison found before an event did.
    pub fixed: u64,
}

/// Describes the deletions that are being held back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldDeletions {
    pub keys: usize,
    pub reason: String,
    /// The identifier of `reason`.
    pub id: &'static str,
    /// `None` if only an operator can end the hold.
    pub seconds_left: Option<u64>,
}

impl ToMessage for HeldDeletions {
    fn to_message(&self) -> Message {
        let keys = pluralize(self.keys, "key");
        let reason = &self.reason;
        let left = self.seconds_left.map(|left| format!(" for another {left} s"));
        message![
            "holding back the deletion of {keys}",
            left.unwrap_or_default(),
            ": {reason}",
            hint = "if the deletions are intended, run ",
            Command::syncer("allow-deletions")
        ]
        .with_id(self.id)
    }
}

impl ZooKeeperView {
    pub(super) fn summary(&self) -> String {
        match (&self.error, &self.held) {
            (Some(error), _) => error.to_string(),
            (None, Some(HeldDeletions { keys, reason, .. })) => format!(
                "following {}, and holding back the deletion of {}: {reason}",
                self.server,
                pluralize(keys, "key")
            ),
            (None, None) => format!("following {}, and holding back no deletions", self.server),
        }
    }

    /// Why the keys may differ from the tree although a session is open.
    pub fn not_in_sync(&self) -> Option<Message> {
        if let Some(held) = &self.held {
            return Some(held.to_message());
        }
        let why = if !self.is_compared {
            let nodes = self.nodes.nodes;
            message!["comparing the ZooKeeper tree with the standby, {nodes} nodes so far"]
                .with_id("zookeeper-comparing")
        } else if self.unreadable.count > 0 {
            message![
                format!("ZooKeeper denies reading the nodes of {}", self.unreadable),
                hint = "set --zookeeper-user and --zookeeper-password-file to a user with read \
                        permission (ZooKeeper does not report a wrong password)"
            ]
            .with_id("zookeeper-nodes-unreadable")
        } else if self.too_large.count > 0 {
            message![format!("cannot write {}: ", self.too_large), self.refusal]
                .with_id("zookeeper-nodes-too-large")
        } else if self.nodes.nodes == 0 {
            message![
                format!("ZooKeeper at {} has no node for any prefix", self.server),
                hint = "check --zookeeper-prefix and the chroot"
            ]
            .with_id("zookeeper-no-nodes")
        } else if self.missing > 0 && self.backlog == 0 {
            let keys = pluralize(self.missing, "key");
            message![
                "many nodes are disappearing, so the deletion of {keys} is delayed for a few \
                 seconds"
            ]
            .with_id("deletions-delayed")
        } else {
            return None;
        };
        Some(why)
    }
}
