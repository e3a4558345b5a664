//! The table of Prometheus metrics: the name and help of each, and how its value is read from the
//! status page. `docs/reference/metrics.md` must list the same metrics. Pure.

use strum::IntoEnumIterator as _;

use super::row::Samples::{Computed, Path, Paths, Series};
use super::row::{Family, metric, sample};
use crate::facts::checks::Risk;
use crate::page::json_schema::Page;
use crate::page::phase::PhaseName;
use crate::page::state::State;

/// Whether the standby is in sync, and its lag.
pub(crate) const SYNC: &[Family] = &[
    metric(
        "in_sync",
        "1 while the standby is verified to be in sync with the primary.",
        Computed(|page| f64::from(page.not_in_sync.is_none())),
    ),
    metric(
        "state",
        "1 for the current state of the stream, 0 for the others.",
        Series(&["state"], |page| {
            let value = |state| f64::from(page.verdict.state == state);
            State::iter().map(|state| sample(vec![state.name()], value(state))).collect()
        }),
    ),
    metric(
        "failover_risk",
        "1 while this check finds that a failover, takeover or recovery would not work.",
        Series(&["check"], |page| {
            let has = |check| page.failover_risks.iter().any(|risk| risk.check == check);
            let names = Risk::iter().map(Risk::name);
            names.map(|check| sample(vec![check], f64::from(has(check)))).collect()
        }),
    ),
    metric(
        "ready",
        "1 while this instance is replicating, is passive and able to take over, or is promoted.",
        Computed(|page| f64::from(page.not_ready.is_none())),
    ),
    metric(
        "phase",
        "1 for the current phase of this instance, 0 for the others.",
        Series(&["phase"], |page| {
            let phases = PhaseName::known();
            phases.map(|phase| sample(vec![phase.id()], f64::from(page.phase == phase))).collect()
        }),
    ),
    // An unknown lag is infinite, so that alerts fire.
    metric(
        "lag_seconds",
        "Age of the oldest committed entry that is not replicated yet; +Inf if unknown.",
        Computed(|page| page.known_lag().map_or(f64::INFINITY, |lag| lag.seconds)),
    ),
    metric(
        "lag_entries",
        "Committed entries that are not replicated yet; +Inf if unknown.",
        Computed(|page| {
            let lag = page.known_lag();
            lag.map_or(f64::INFINITY, |lag| lag.entries as f64)
        }),
    ),
    metric(
        "lag_bytes",
        "Approximate size of the unreplicated entries; NaN if unknown.",
        Computed(|page| page.loss.bytes.map_or(f64::NAN, |bytes| bytes as f64)),
    ),
    // An unknown headroom is NaN, so that alerts on low headroom do not fire.
    metric(
        "log_headroom_entries",
        "Entries that the primary can write during an outage before a snapshot is required.",
        Computed(|page| {
            let headroom = page.headroom.as_ref();
            headroom.map_or(f64::NAN, |headroom| headroom.entries as f64)
        }),
    ),
    metric(
        "log_headroom_seconds",
        "The headroom as time, at the last minute's write rate; +Inf without writes.",
        Computed(|page| {
            let headroom = page.headroom.as_ref();
            headroom.map_or(f64::NAN, |headroom| headroom.seconds.unwrap_or(f64::INFINITY))
        }),
    ),
    metric(
        "proof_timestamp_seconds",
        "When the standby's revision was last verified against the primary; 0 for never.",
        Computed(|page| timestamp(page, page.proof.as_ref().map(|proof| proof.seconds_ago))),
    ),
    metric(
        "leader_contact_timestamp_seconds",
        "Time of the last contact with the primary's leader; 0 for never.",
        Computed(|page| timestamp(page, page.raft.last_heard_seconds)),
    ),
];

pub(crate) const LOG: &[Family] = &[
    metric(
        "primary_committed_index",
        "Highest index of the primary's log that is known to be committed.",
        Computed(|page| {
            let reported = page.raft.primary_index.unwrap_or_default();
            reported.max(page.raft.leader_commit) as f64
        }),
    ),
    metric("received_index", "Last index received.", Path("/raft/received")),
    metric("applied_index", "Last index evaluated.", Path("/raft/applied")),
    metric("durable_index", "Last index replicated to the standby.", Path("/raft/durable")),
    metric(
        "covered_index",
        "Index up to which the standby has every change to a key.",
        Path("/raft/covered"),
    ),
    metric(
        "acknowledged_index",
        "Highest index acknowledged to a leader of the primary.",
        Path("/raft/acknowledged"),
    ),
    metric("raft_term", "Current raft term of the primary.", Path("/raft/term")),
    metric(
        "entries_total",
        "Entries evaluated, by kind and by whether they had an effect.",
        Series(&["kind", "effect"], |page| {
            let tallies = page.entries.iter();
            tallies
                .flat_map(|(kind, tally)| {
                    [
                        sample(vec![kind.as_str(), "yes"], tally.with_effect as f64),
                        sample(vec![kind.as_str(), "no"], tally.without_effect as f64),
                    ]
                })
                .collect()
        }),
    ),
    metric("batches_total", "Batches written to the standby.", Path("/batches/written")),
    metric(
        "transactions_total",
        "Transactions sent to the standby for batches, including retries.",
        Path("/batches/attempts"),
    ),
    metric(
        "queued_entries",
        "Entries waiting to be evaluated.",
        Path("/primary_state/queued_entries"),
    ),
    metric(
        "buffered_bytes",
        "Bytes received and not yet written to the standby.",
        Path("/transport/held_bytes"),
    ),
    metric(
        "received_bytes_total",
        "Bytes received from the primary, by channel.",
        Series(&["channel"], |page| {
            page.transport
                .received_bytes
                .iter()
                .map(|(channel, bytes)| sample(vec![channel.as_str()], *bytes as f64))
                .collect()
        }),
    ),
    metric(
        "peer_streams",
        "Open raft connections with the primary's members, by direction of the data.",
        Paths(
            "direction",
            &[("in", "/transport/streams_dialled"), ("out", "/transport/streams_served")],
        ),
    ),
    metric(
        "discarded_messages_total",
        "Incoming and outgoing raft messages that were dropped, by reason.",
        Paths(
            "reason",
            &[
                ("memory", "/transport/appends_dropped"),
                ("stale", "/transport/messages_stale"),
                ("malformed", "/transport/messages_malformed"),
                ("filtered", "/transport/messages_refused"),
            ],
        ),
    ),
    metric(
        "rejections_total",
        "Appends that were rejected to make the leader send earlier entries.",
        Path("/transport/rejects_sent"),
    ),
];

pub(crate) const CLUSTERS: &[Family] = &[
    metric(
        "primary_revision",
        "Revision of the primary at the durable index.",
        Path("/revision/primary"),
    ),
    metric(
        "standby_revision",
        "Revision of the standby after the last batch.",
        Path("/revision/standby"),
    ),
    metric(
        "standby_compact_revision",
        "Revision at which the standby was last compacted.",
        Path("/revision/standby_compact"),
    ),
    metric(
        "standby_aligned",
        "1 if the standby preserves the primary's revisions.",
        Path("/revision/is_aligned"),
    ),
    metric(
        "standby_merged_revision",
        "Last merged revision, 0 for none. A promotion compacts the standby past it.",
        Path("/revision/merged/1"),
    ),
    metric(
        "ordered_writes_enabled",
        "1 if ordered writes work, or --standby-peer-urls is set.",
        Path("/ordered_writes"),
    ),
    metric(
        "ordered_writes_fallback",
        "1 while ordered writes fail, and the standby's client API is used instead.",
        Path("/ordered_writes/fallback"),
    ),
    metric(
        "ordered_writes_fallbacks_total",
        "Times that ordered writes fell back to the client API.",
        Path("/ordered_writes/fallbacks"),
    ),
    metric(
        "ordered_writes_transactions_total",
        "Transactions applied through the standby's peer port.",
        Path("/ordered_writes/proposed"),
    ),
    metric(
        "primary_keys",
        "Live keys of the primary, excluding etcd-syncer's own.",
        Path("/primary_state/keys"),
    ),
    metric(
        "scope_keys",
        "Keys in scope as of the last replicated entry; absent unless streaming.",
        Series(&["cluster"], |page| {
            let keys = page.scope_keys;
            let sides = [("primary", keys.primary), ("standby", keys.standby)].into_iter();
            sides.filter_map(|(side, keys)| Some(sample(vec![side], keys? as f64))).collect()
        }),
    ),
    metric("primary_leases", "Leases of the primary.", Path("/primary_state/leases")),
    metric(
        "primary_releases",
        "Number of different etcd versions that the primary's voters run.",
        Path("/primary_releases"),
    ),
    metric(
        "primary_frozen",
        "1 while the primary is frozen for a switchover and accepts no writes.",
        Path("/is_frozen"),
    ),
    metric(
        "promoted_to_voter",
        "1 if the learner was promoted to a voter, which must be undone.",
        Path("/is_voter"),
    ),
    metric(
        "disagreements_total",
        "Entries on which members of the primary may have disagreed.",
        Path("/disagreements"),
    ),
    metric(
        "ledger_bytes",
        "Size of the ledger (replication metadata) in the standby.",
        Path("/primary_state/ledger_bytes"),
    ),
    metric(
        "standby_users",
        "Users of the standby, including etcd-syncer's own.",
        Path("/standby_users/users"),
    ),
    metric(
        "standby_users_without_password",
        "Users whose password could not be replicated to the standby.",
        Path("/standby_users/not_carried"),
    ),
    metric(
        "standby_auth_enabled",
        "1 if the standby has auth enabled.",
        Path("/standby_users/auth_enabled"),
    ),
    metric(
        "standby_auth_pending",
        "1 if replication has halted because auth cannot be enabled in the standby.",
        Path("/standby_users/enable_pending"),
    ),
];

/// Transfer and installation of the primary's latest snapshot. All 0 before the first snapshot.
pub(crate) const SNAPSHOT: &[Family] = &[
    metric(
        "snapshot_index",
        "Index of the latest snapshot of the primary.",
        Path("/snapshot/index"),
    ),
    metric(
        "snapshot_received_bytes",
        "Bytes of the latest snapshot received.",
        Path("/snapshot/received_bytes"),
    ),
    metric("snapshot_keys", "Keys in the latest snapshot.", Path("/snapshot/keys")),
    metric(
        "snapshot_compared_keys",
        "Keys of the latest snapshot compared with the standby.",
        Path("/snapshot/keys_compared"),
    ),
    metric(
        "snapshot_written_keys",
        "Keys written to install the latest snapshot.",
        Path("/snapshot/puts"),
    ),
    metric(
        "snapshot_deleted_keys",
        "Keys deleted to install the latest snapshot.",
        Path("/snapshot/deletes"),
    ),
    metric(
        "snapshot_duration_seconds",
        "Duration so far of the latest snapshot's transfer or installation.",
        Path("/snapshot/seconds"),
    ),
];

pub(crate) const CHECKS: &[Family] = &[
    metric(
        "check_interval_seconds",
        "Interval between checks of all keys in the standby; 0 if disabled.",
        Path("/check_every_seconds"),
    ),
    metric(
        "check_timestamp_seconds",
        "When the last check finished; 0 if none has since this instance became active.",
        Computed(|page| timestamp(page, page.check.as_ref().map(|check| check.seconds_ago))),
    ),
    metric("check_keys", "Keys that the last check compared.", Path("/check/keys")),
    metric(
        "check_differing_keys",
        "Keys that the last check found changed by other clients.",
        Path("/check/differed"),
    ),
    metric(
        "check_unmended_keys",
        "Keys that the last check found changed and could not repair.",
        Path("/check/left"),
    ),
    metric(
        "stray_writes_total",
        "Puts and deletes that other clients made to replicated keys in the standby.",
        Path("/stray_writes/total"),
    ),
    metric(
        "certificate_expiry_timestamp_seconds",
        "Earliest expiry of the certificates of a TLS connection.",
        Series(&["link"], |page| {
            page.certificates
                .iter()
                .filter_map(|tls| Some(sample(vec![tls.link.as_str()], tls.expires? as f64)))
                .collect()
        }),
    ),
    metric(
        "link_verified",
        "1 if a TLS connection verifies the certificate of the other side.",
        Series(&["link"], |page| {
            page.certificates
                .iter()
                .map(|tls| sample(vec![tls.link.as_str()], f64::from(tls.is_verified)))
                .collect()
        }),
    ),
];

/// Info metrics: the labels carry the information, and the value is always 1.
pub(crate) const INFO: &[Family] = &[
    metric(
        "build_info",
        "Version of etcd-syncer.",
        Series(&["version"], |page| vec![sample(vec![page.version.as_str()], 1.0)]),
    ),
    metric(
        "stream_info",
        "Stream name, and the cluster ids and member id in hexadecimal, once known.",
        Series(&["stream", "primary_cluster_id", "standby_cluster_id", "member_id"], |page| {
            vec![sample(
                vec![
                    page.stream.as_str(),
                    page.primary_cluster_id.as_deref().unwrap_or_default(),
                    page.standby_cluster_id.as_deref().unwrap_or_default(),
                    page.member_id.as_deref().unwrap_or_default(),
                ],
                1.0,
            )]
        }),
    ),
];

/// All metrics, under their headings in the guide.
pub(crate) const ALL: &[(&str, &[Family])] = &[
    ("Sync state and lag", SYNC),
    ("Data flow", LOG),
    ("Primary and standby", CLUSTERS),
    ("Snapshots of the primary", SNAPSHOT),
    ("Checks and certificates", CHECKS),
    ("After a promotion", super::promotion::FAMILIES),
    ("Archive", super::archive::FAMILIES),
    ("Source", super::sources::SOURCE),
    ("Identity", INFO),
    ("Shared keys and ZooKeeper", super::zookeeper::FAMILIES),
];

/// Converts an age to seconds since the Unix epoch; 0 for never.
fn timestamp(page: &Page, seconds_ago: Option<f64>) -> f64 {
    seconds_ago.map_or(0.0, |ago| page.unix_time - ago)
}
