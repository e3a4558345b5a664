//! The section of the status page on snapshot transfer and installation. The caller passes in the
//! time.

use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_net::peer::Transport;
use etcd_syncer_net::peer::snapshot::TransferPhase;
use etcd_syncer_replica::ReplicaStatus;
use etcd_syncer_replica::install::Stage;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The progress of the primary's latest snapshot, from transfer to installation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotPage {
    /// The index of the last entry in the snapshot.
    pub index: u64,
    /// The sending member, in hexadecimal.
    pub from: Option<String>,
    /// A readable phrase. Another etcd-syncer release may have other stages.
    pub stage: Message,
    /// Why the transfer failed, if it did.
    pub error: Option<Message>,
    /// Bytes of the database received.
    pub received_bytes: u64,
    pub received_bytes_per_second: u64,
    /// Live keys in the snapshot, once it has been read.
    pub keys: usize,
    pub keys_compared: usize,
    /// The revisions that the standby has yet to get one by one; 0 in the other stages.
    #[serde(default)]
    pub revisions_left: usize,
    pub puts: usize,
    pub deletes: usize,
    /// Keys whose revisions changed but whose value did not.
    pub same_value: usize,
    pub value_bytes: u64,
    /// Seconds since the transfer, or the installation, started.
    pub seconds: f64,
    /// Estimated seconds remaining, if known.
    pub seconds_left: Option<f64>,
}

impl SnapshotPage {
    /// True while the transfer or the installation is in progress.
    pub fn is_under_way(&self) -> bool {
        let ended = ["cancelled", "failed", Stage::Done.name()];
        !ended.iter().any(|word| self.stage.starts_with(word))
    }

    pub fn is_replayed(&self) -> bool {
        &*self.stage == Stage::Replaying.name()
    }

    pub(crate) fn of(
        transport: Option<&Transport>,
        replica: &ReplicaStatus,
        now: Instant,
    ) -> Option<Self> {
        let transfer = transport.and_then(Transport::snapshot_progress);
        let install = replica.install.borrow().clone();
        let transfer = transfer.as_ref();
        let install = install.as_ref();
        let index = transfer
            .map(|transfer| transfer.offer.index)
            .or(install.map(|install| install.index))?;
        let install = install.filter(|install| install.index == index);
        let mut error = None;
        let stage = match (install, transfer.map(|transfer| &transfer.phase)) {
            (Some(install), _) => message![install.stage.name()],
            (None, Some(TransferPhase::Failed { why })) => {
                error = Some(why.to_message());
                message!["failed: ", why]
            }
            (None, Some(TransferPhase::Cancelled(why))) => message!["cancelled: {why}"],
            (None, Some(TransferPhase::Receiving)) => message!["receiving"],
            (None, Some(TransferPhase::Held | TransferPhase::Installed) | None) => {
                message!["received"]
            }
        };
        let began =
            install.map(|install| install.began).or(transfer.map(|transfer| transfer.began));
        let tally = install.map(|install| install.tally).unwrap_or_default();
        let left = install.and_then(|install| install.left(now));
        Some(Self {
            index: index.0,
            from: transfer.map(|transfer| transfer.offer.from.to_string()),
            stage,
            error,
            received_bytes: transfer.map_or(0, |transfer| transfer.bytes),
            received_bytes_per_second: transfer.map_or(0, |transfer| transfer.bytes_per_second),
            keys: install.map_or(0, |install| install.keys),
            keys_compared: tally.compared,
            revisions_left: install.map_or(0, |install| install.revisions_left),
            puts: tally.puts,
            deletes: tally.deletes,
            same_value: tally.same_value,
            value_bytes: tally.value_bytes,
            seconds: began.map_or(0.0, |began| {
                let end = install.and_then(|install| install.finished).unwrap_or(now);
                end.saturating_duration_since(began).as_secs_f64()
            }),
            seconds_left: left.map(|left| left.as_secs_f64()),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn known_and_unknown_stages_round_trip_as_strings() {
        for (stage, is_under_way) in [
            ("receiving", true),
            ("received", true),
            ("failed: a: b", false),
            ("cancelled: a", false),
            (Stage::Reading.name(), true),
            (Stage::Replaying.name(), true),
            (Stage::Reconstructing.name(), true),
            (Stage::Writing.name(), true),
            ("done", false),
            ("verifying", true),
            ("cancelled", false),
        ] {
            let page: SnapshotPage = serde_json::from_value(json!({
                "index": 9, "stage": stage, "received_bytes": 1, "received_bytes_per_second": 1,
                "keys": 1, "keys_compared": 1, "puts": 1, "deletes": 0, "same_value": 0,
                "value_bytes": 1, "seconds": 1.0,
            }))
            .unwrap();
            assert_eq!(json!(page)["stage"], stage);
            assert_eq!(page.is_under_way(), is_under_way, "{stage}");
            assert_eq!(page.is_replayed(), stage == Stage::Replaying.name(), "{stage}");
        }
    }
}
