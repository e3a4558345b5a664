//! The table of Prometheus metrics: the name and help of each, and how its value is read from the
//! status page. `docs/metrics.md` must list the same metrics. Pure.

use super::row::Samples::{Computed, Path, Paths, Series};
use super::row::{Family, metric};
use crate::status::json_schema::Page;
use crate::status::phase_name::PhaseName;

/// Whether the standby is in sync, and its lag.
pub(in crate::status) const SYNC: &[Family] = &[
    metric(
        "in_sync",
        "1 while it is proven that the standby follows the primary.",
        Computed(|page| f64::from(page.not_in_sync.is_none())),
    ),
    metric(
        "ready",
        "1 while this process follows the primary, waits and could take over, or is promoted.",
        Computed(|page| f64::from(page.not_ready.is_none())),
    ),
    metric(
        "phase",
        "1 for the phase that the process is in, 0 for the others.",
        Series(&["phase"], |page| {
            let phases = PhaseName::ALL.iter();
            phases
                .map(|phase| (vec![phase.as_str()], f64::from(page.phase == *phase)))
                .collect()
        }),
    ),
    // An unknown lag is infinite, so that alerts fire.
    metric(
        "lag_seconds",
        "Age of the oldest committed entry that the standby lacks; +Inf while that is unknown.",
        Computed(|page| page.known_lag().map_or(f64::INFINITY, |lag| lag.seconds)),
    ),
    metric(
        "lag_entries",
        "Committed entries that the standby lacks; +Inf while that is unknown.",
        Computed(|page| {
            let lag = page.known_lag();
            lag.map_or(f64::INFINITY, |lag| float(lag.entries))
        }),
    ),
    metric(
        "lag_bytes",
        "About what these entries take; NaN while that is unknown.",
        Computed(|page| page.loss.bytes.map_or(f64::NAN, float)),
    ),
    // An unknown headroom is NaN, so that alerts on low headroom do not fire.
    metric(
        "log_headroom_entries",
        "Entries that the primary may write until a process that stops now needs a snapshot.",
        Computed(|page| {
            let headroom = page.headroom.as_ref();
            headroom.map_or(f64::NAN, |headroom| float(headroom.entries))
        }),
    ),
    metric(
        "log_headroom_seconds",
        "The same as time, at the rate of the last minute; +Inf while nothing is written.",
        Computed(|page| {
            let headroom = page.headroom.as_ref();
            headroom.map_or(f64::NAN, |headroom| {
                headroom.seconds.unwrap_or(f64::INFINITY)
            })
        }),
    ),
    metric(
        "proof_timestamp_seconds",
        "When a member of the primary last had the standby's revision at the same index; 0 for never.",
        Computed(|page| at(page, page.proof.as_ref().map(|proof| proof.seconds_ago))),
    ),
    metric(
        "leader_contact_timestamp_seconds",
        "When a leader of the primary was last heard; 0 for never.",
        Computed(|page| at(page, page.raft.last_heard_seconds)),
    ),
];

pub(in crate::status) const LOG: &[Family] = &[
    metric(
        "primary_committed_index",
        "Highest index of the primary's log that is known to be committed.",
        Computed(|page| {
            let told = page.raft.primary_index.unwrap_or_default();
            float(told.max(page.raft.leader_commit))
        }),
    ),
    metric(
        "received_index",
        "Last index received.",
        Path("/raft/received"),
    ),
    metric(
        "applied_index",
        "Last index whose effect was worked out.",
        Path("/raft/applied"),
    ),
    metric(
        "durable_index",
        "Last index whose effect the standby holds.",
        Path("/raft/durable"),
    ),
    metric(
        "acknowledged_index",
        "Highest index acknowledged to a leader of the primary.",
        Path("/raft/acknowledged"),
    ),
    metric(
        "raft_term",
        "Current raft term of the primary.",
        Path("/raft/term"),
    ),
    metric(
        "entries_total",
        "Entries whose effect was worked out, by kind and whether they changed something.",
        Series(&["kind", "effect"], |page| {
            let tallies = page.entries.iter();
            let both = tallies.flat_map(|(kind, tally)| {
                [
                    (vec![kind.as_str(), "yes"], float(tally.with_effect)),
                    (vec![kind.as_str(), "no"], float(tally.without_effect)),
                ]
            });
            both.collect()
        }),
    ),
    metric(
        "batches_total",
        "Batches that the standby has taken.",
        Path("/batches/written"),
    ),
    metric(
        "transactions_total",
        "Transactions sent for these batches, repeated ones included.",
        Path("/batches/attempts"),
    ),
    metric(
        "queued_entries",
        "Entries that wait to be worked out.",
        Path("/primary_state/queued_entries"),
    ),
    metric(
        "buffered_bytes",
        "Bytes received that the standby does not hold yet.",
        Path("/transport/held_bytes"),
    ),
    metric(
        "received_bytes_total",
        "Bytes received from the primary, by channel.",
        Series(&["channel"], |page| {
            let channels = page.transport.received_bytes.iter();
            let channels = channels.map(|(channel, bytes)| (vec![channel.as_str()], float(*bytes)));
            channels.collect()
        }),
    ),
    metric(
        "peer_streams",
        "Open streams between the primary's members and this process, by direction of the data.",
        Paths(
            "direction",
            &[
                ("in", "/transport/streams_dialled"),
                ("out", "/transport/streams_served"),
            ],
        ),
    ),
    metric(
        "discarded_messages_total",
        "Raft messages that were neither taken nor sent, by reason.",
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
        "Appends of a leader that were rejected, so that it sends earlier entries.",
        Path("/transport/rejects_sent"),
    ),
];

pub(in crate::status) const CLUSTERS: &[Family] = &[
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
        "1 if the standby keeps the primary's revisions.",
        Path("/revision/is_aligned"),
    ),
    metric(
        "standby_merged_revision",
        "Last revision that was merged, 0 for none: a promotion compacts the standby past it.",
        Path("/revision/merged/1"),
    ),
    metric(
        "ordered_writes_enabled",
        "1 if --standby-peer-urls is set.",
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
        "Transactions that were applied through the standby's peer port.",
        Path("/ordered_writes/proposed"),
    ),
    metric(
        "primary_keys",
        "Live keys of the primary.",
        Path("/primary_state/keys"),
    ),
    metric(
        "scope_keys",
        "Keys in scope, as each cluster counts them; none while it does not answer.",
        Series(&["cluster"], |page| {
            let keys = page.scope_keys;
            let sides = [("primary", keys.primary), ("standby", keys.standby)].into_iter();
            let counted = sides.filter_map(|(side, keys)| Some((vec![side], float(keys?))));
            counted.collect()
        }),
    ),
    metric(
        "primary_leases",
        "Leases of the primary.",
        Path("/primary_state/leases"),
    ),
    metric(
        "primary_releases",
        "How many releases of etcd the primary's voters run.",
        Path("/primary_releases"),
    ),
    metric(
        "primary_frozen",
        "1 while the primary takes no writes because of a planned switch-over.",
        Path("/is_frozen"),
    ),
    metric(
        "promoted_to_voter",
        "1 if somebody made this learner a voter of the primary, which must be undone.",
        Path("/is_voter"),
    ),
    metric(
        "disagreements_total",
        "Entries on which members of the primary may have disagreed.",
        Path("/disagreements"),
    ),
    metric(
        "ledger_bytes",
        "Size of the ledger in the standby.",
        Path("/primary_state/ledger_bytes"),
    ),
    metric(
        "standby_users",
        "Users of the standby, that of this process included.",
        Path("/standby_users/users"),
    ),
    metric(
        "standby_users_without_password",
        "Users that cannot log in to the standby as they can to the primary.",
        Path("/standby_users/not_carried"),
    ),
    metric(
        "standby_auth_enabled",
        "1 if the standby has auth enabled.",
        Path("/standby_users/auth_enabled"),
    ),
    metric(
        "standby_auth_pending",
        "1 if the primary has auth enabled and the standby cannot yet.",
        Path("/standby_users/enable_pending"),
    ),
];

/// Transfer and installation of the primary's latest snapshot. All 0 before the first snapshot.
pub(in crate::status) const SNAPSHOT: &[Family] = &[
    metric(
        "snapshot_index",
        "Index of the latest snapshot of the primary.",
        Path("/snapshot/index"),
    ),
    metric(
        "snapshot_received_bytes",
        "Bytes of it that were received.",
        Path("/snapshot/received_bytes"),
    ),
    metric("snapshot_keys", "Keys in it.", Path("/snapshot/keys")),
    metric(
        "snapshot_compared_keys",
        "Keys of it that were compared with the standby.",
        Path("/snapshot/keys_compared"),
    ),
    metric(
        "snapshot_written_keys",
        "Keys that were written because of it.",
        Path("/snapshot/puts"),
    ),
    metric(
        "snapshot_deleted_keys",
        "Keys that were deleted because of it.",
        Path("/snapshot/deletes"),
    ),
    metric(
        "snapshot_duration_seconds",
        "How long its transfer or installation has taken so far.",
        Path("/snapshot/seconds"),
    ),
];

pub(in crate::status) const CHECKS: &[Family] = &[
    metric(
        "check_interval_seconds",
        "How often all keys of the standby are to be checked; 0 for never.",
        Path("/check_every_seconds"),
    ),
    metric(
        "check_timestamp_seconds",
        "When the last check of all keys ended; 0 if none has since the process began to write.",
        Computed(|page| at(page, page.check.as_ref().map(|check| check.seconds_ago))),
    ),
    metric(
        "check_keys",
        "Keys that the last check compared.",
        Path("/check/keys"),
    ),
    metric(
        "check_differing_keys",
        "Keys that the last check found changed by others.",
        Path("/check/differed"),
    ),
    metric(
        "check_unmended_keys",
        "Those of them that are still wrong in the standby.",
        Path("/check/left"),
    ),
    metric(
        "stray_writes_total",
        "Puts and deletes that other clients made to replicated keys in the standby.",
        Path("/stray_writes/total"),
    ),
    metric(
        "certificate_expiry_timestamp_seconds",
        "When the first certificate of a link expires.",
        Series(&["link"], |page| {
            let links = page.certificates.iter();
            let links = links.filter_map(|it| Some((vec![it.link.as_str()], float(it.expires?))));
            links.collect()
        }),
    ),
    metric(
        "link_verified",
        "1 if the certificates of the other end of a TLS link are verified.",
        Series(&["link"], |page| {
            let links = page.certificates.iter();
            let links = links.map(|it| (vec![it.link.as_str()], f64::from(it.is_verified)));
            links.collect()
        }),
    ),
];

/// Info metrics: the labels carry the information, and the value is always 1.
pub(in crate::status) const INFO: &[Family] = &[
    metric(
        "build_info",
        "Version of the program.",
        Series(&["version"], |page| {
            vec![(vec![page.version.as_str()], 1.0)]
        }),
    ),
    metric(
        "stream_info",
        "Name of the stream, and the clusters and the member id in hexadecimal, once known.",
        Series(
            &[
                "stream",
                "primary_cluster_id",
                "standby_cluster_id",
                "member_id",
            ],
            |page| {
                vec![(
                    vec![
                        page.stream.as_str(),
                        page.primary_cluster_id.as_deref().unwrap_or_default(),
                        page.standby_cluster_id.as_deref().unwrap_or_default(),
                        page.member_id.as_deref().unwrap_or_default(),
                    ],
                    1.0,
                )]
            },
        ),
    ),
];

/// All metrics, under their headings in the guide.
pub(in crate::status) const ALL: &[(&str, &[Family])] = &[
    ("In sync or not", SYNC),
    ("The way of the entries", LOG),
    ("The two clusters", CLUSTERS),
    ("Snapshots of the primary", SNAPSHOT),
    ("Checks and certificates", CHECKS),
    ("After a promotion", super::promotion::FAMILIES),
    ("The source", super::sources::SOURCE),
    ("Names", INFO),
    ("Shared keys and ZooKeeper", super::zookeeper::FAMILIES),
];

/// Converts an age to seconds since the Unix epoch; 0 for never.
fn at(page: &Page, seconds_ago: Option<f64>) -> f64 {
    seconds_ago.map_or(0.0, |ago| page.unix_time - ago)
}

#[allow(
    clippy::cast_precision_loss,
    reason = "a gauge is a float; 2^53 is far away"
)]
fn float(value: u64) -> f64 {
    value as f64
}
