//! What Prometheus is told: each metric with its name, its help and where the page has its value.
//! `deploy/guide/metrics.md` lists the same. Pure.

use super::family::{Family, many, one};
use super::page::Page;

/// Whether the standby follows the primary, and how far it is behind.
pub(super) const SYNC: &[Family] = &[
    one(
        "in_sync",
        "1 while it is proven that the standby follows the primary.",
        |page| flag(page.not_in_sync.is_none()),
    ),
    one(
        "ready",
        "1 while this process follows the primary, or waits and could take over.",
        |page| flag(page.not_ready.is_none()),
    ),
    many(
        "phase",
        "1 for the phase that the process is in, 0 for the others.",
        &["phase"],
        |page| {
            let is = |phase: &'static str| (vec![phase], flag(page.phase == phase));
            PHASES.map(is).into()
        },
    ),
    // What is not known is infinite, so that alerts see it.
    one(
        "lag_seconds",
        "Age of the oldest committed entry that the standby lacks; +Inf while that is unknown.",
        |page| page.known_lag().map_or(f64::INFINITY, |lag| lag.seconds),
    ),
    one(
        "lag_entries",
        "Committed entries that the standby lacks; +Inf while that is unknown.",
        |page| {
            let lag = page.known_lag();
            lag.map_or(f64::INFINITY, |lag| float(lag.entries))
        },
    ),
    one(
        "lag_bytes",
        "About what these entries take; NaN while that is unknown.",
        |page| page.loss.bytes.map_or(f64::NAN, float),
    ),
    // What is not known is no number here, which no alert takes for little.
    one(
        "log_headroom_entries",
        "Entries that the primary may write until a process that stops now needs a snapshot.",
        |page| {
            let headroom = page.headroom.as_ref();
            headroom.map_or(f64::NAN, |headroom| float(headroom.entries))
        },
    ),
    one(
        "log_headroom_seconds",
        "The same as time, at the rate of the last minute; +Inf while nothing is written.",
        |page| {
            let headroom = page.headroom.as_ref();
            headroom.map_or(f64::NAN, |headroom| {
                headroom.seconds.unwrap_or(f64::INFINITY)
            })
        },
    ),
    one(
        "proof_timestamp_seconds",
        "When a member of the primary last had the standby's revision at the same index; 0 for never.",
        |page| at(page, page.proof.as_ref().map(|proof| proof.seconds_ago)),
    ),
    one(
        "leader_contact_timestamp_seconds",
        "When a leader of the primary was last heard; 0 for never.",
        |page| at(page, page.raft.last_heard_seconds),
    ),
];

/// The way of the entries.
pub(super) const LOG: &[Family] = &[
    one(
        "primary_committed_index",
        "Highest index of the primary's log that is known to be committed.",
        |page| {
            let told = page.raft.primary_index.unwrap_or_default();
            float(told.max(page.raft.leader_commit))
        },
    ),
    one("received_index", "Last index received.", |page| {
        float(page.raft.received)
    }),
    one(
        "applied_index",
        "Last index whose effect was worked out.",
        |page| float(page.raft.applied),
    ),
    one(
        "durable_index",
        "Last index whose effect the standby holds.",
        |page| float(page.raft.durable),
    ),
    one(
        "acknowledged_index",
        "Highest index acknowledged to a leader of the primary.",
        |page| float(page.raft.acknowledged),
    ),
    one("raft_term", "Current raft term of the primary.", |page| {
        float(page.raft.term)
    }),
    many(
        "entries_total",
        "Entries whose effect was worked out, by kind and whether they changed something.",
        &["kind", "effect"],
        |page| {
            let tallies = page.entries.iter();
            let both = tallies.flat_map(|(kind, tally)| {
                [
                    (vec![kind.as_str(), "yes"], float(tally.with_effect)),
                    (vec![kind.as_str(), "no"], float(tally.without_effect)),
                ]
            });
            both.collect()
        },
    ),
    one(
        "batches_total",
        "Batches that the standby has taken.",
        |page| float(page.batches.written),
    ),
    one(
        "transactions_total",
        "Transactions sent for these batches, repeated ones included.",
        |page| float(page.batches.attempts),
    ),
    one(
        "queued_entries",
        "Entries that wait to be worked out.",
        |page| size(page.primary_state.queued_entries),
    ),
    one(
        "buffered_bytes",
        "Bytes received that the standby does not hold yet.",
        |page| size(page.transport.held_bytes),
    ),
    many(
        "received_bytes_total",
        "Bytes received from the primary, by channel.",
        &["channel"],
        |page| {
            let channels = page.transport.received_bytes.iter();
            let channels = channels.map(|(channel, bytes)| (vec![channel.as_str()], float(*bytes)));
            channels.collect()
        },
    ),
    many(
        "peer_streams",
        "Open streams between the primary's members and this process, by direction of the data.",
        &["direction"],
        |page| {
            vec![
                (vec!["in"], float(page.transport.streams_dialled)),
                (vec!["out"], float(page.transport.streams_served)),
            ]
        },
    ),
    many(
        "discarded_messages_total",
        "Raft messages that were neither taken nor sent, by reason.",
        &["reason"],
        |page| {
            let transport = &page.transport;
            vec![
                (vec!["memory"], float(transport.appends_dropped)),
                (vec!["stale"], float(transport.messages_stale)),
                (vec!["malformed"], float(transport.messages_malformed)),
                (vec!["filtered"], float(transport.messages_refused)),
            ]
        },
    ),
    one(
        "rejections_total",
        "Appends of a leader that were rejected, so that it sends earlier entries.",
        |page| float(page.transport.rejects_sent),
    ),
];

/// The two clusters.
pub(super) const CLUSTERS: &[Family] = &[
    one(
        "primary_revision",
        "Revision of the primary at the durable index.",
        |page| revision(page.revision.primary),
    ),
    one(
        "standby_revision",
        "Revision of the standby after the last batch.",
        |page| revision(page.revision.standby),
    ),
    one(
        "standby_compact_revision",
        "Revision at which the standby was last compacted.",
        |page| revision(page.revision.standby_compact),
    ),
    one(
        "standby_aligned",
        "1 if the standby keeps the primary's revisions.",
        |page| flag(page.revision.is_aligned),
    ),
    one(
        "standby_merged_revision",
        "Last revision that was merged, 0 for none: a promotion compacts the standby past it.",
        |page| revision(page.revision.merged.map_or(0, |[_, last]| last)),
    ),
    one("primary_keys", "Live keys of the primary.", |page| {
        size(page.primary_state.keys)
    }),
    many(
        "scope_keys",
        "Keys in scope, as each cluster counts them; none while it does not answer.",
        &["cluster"],
        |page| {
            let keys = page.scope_keys;
            let sides = [("primary", keys.primary), ("standby", keys.standby)].into_iter();
            let counted = sides.filter_map(|(side, keys)| Some((vec![side], float(keys?))));
            counted.collect()
        },
    ),
    one("primary_leases", "Leases of the primary.", |page| {
        size(page.primary_state.leases)
    }),
    one(
        "primary_releases",
        "How many releases of etcd the primary's voters run.",
        |page| size(page.primary_releases.len()),
    ),
    one(
        "primary_frozen",
        "1 while the primary takes no writes because of a planned switch-over.",
        |page| flag(page.is_frozen),
    ),
    one(
        "promoted_to_voter",
        "1 if somebody made this learner a voter of the primary, which must be undone.",
        |page| flag(page.is_voter),
    ),
    one(
        "disagreements_total",
        "Entries on which members of the primary may have disagreed.",
        |page| size(page.disagreements.len()),
    ),
    one(
        "ledger_bytes",
        "Size of the ledger in the standby.",
        |page| float(page.primary_state.ledger_bytes),
    ),
    one(
        "standby_users",
        "Users of the standby, that of this process included.",
        |page| {
            let users = page.standby_users.as_ref();
            users.map_or(0.0, |users| size(users.users))
        },
    ),
    one(
        "standby_users_without_password",
        "Users that cannot log in to the standby as they can to the primary.",
        |page| {
            let users = page.standby_users.as_ref();
            users.map_or(0.0, |users| size(users.not_carried.len()))
        },
    ),
    one(
        "standby_auth_enabled",
        "1 if the standby has auth enabled.",
        |page| {
            let users = page.standby_users.as_ref();
            flag(users.is_some_and(|users| users.auth_enabled))
        },
    ),
    one(
        "standby_auth_pending",
        "1 if the primary has auth enabled and the standby cannot yet.",
        |page| {
            let users = page.standby_users.as_ref();
            flag(users.is_some_and(|users| users.enable_pending.is_some()))
        },
    ),
];

/// The latest snapshot of the primary, from its first byte to its last key. 0 before the first one.
pub(super) const SNAPSHOT: &[Family] = &[
    one(
        "snapshot_index",
        "Index of the latest snapshot of the primary.",
        |page| page.snapshot.as_ref().map_or(0.0, |it| float(it.index)),
    ),
    one(
        "snapshot_received_bytes",
        "Bytes of it that were received.",
        |page| {
            let snapshot = page.snapshot.as_ref();
            snapshot.map_or(0.0, |it| float(it.received_bytes))
        },
    ),
    one("snapshot_keys", "Keys in it.", |page| {
        page.snapshot.as_ref().map_or(0.0, |it| size(it.keys))
    }),
    one(
        "snapshot_compared_keys",
        "Keys of it that were compared with the standby.",
        |page| {
            let snapshot = page.snapshot.as_ref();
            snapshot.map_or(0.0, |it| size(it.keys_compared))
        },
    ),
    one(
        "snapshot_written_keys",
        "Keys that were written because of it.",
        |page| page.snapshot.as_ref().map_or(0.0, |it| size(it.puts)),
    ),
    one(
        "snapshot_deleted_keys",
        "Keys that were deleted because of it.",
        |page| page.snapshot.as_ref().map_or(0.0, |it| size(it.deletes)),
    ),
    one(
        "snapshot_duration_seconds",
        "How long its transfer or installation has taken so far.",
        |page| page.snapshot.as_ref().map_or(0.0, |it| it.seconds),
    ),
];

/// What is looked after in the background.
pub(super) const CARE: &[Family] = &[
    one(
        "check_interval_seconds",
        "How often all keys of the standby are to be checked; 0 for never.",
        |page| page.check_every_seconds.unwrap_or_default(),
    ),
    one(
        "check_timestamp_seconds",
        "When the last check of all keys ended; 0 if none has since the process began to write.",
        |page| at(page, page.check.as_ref().map(|check| check.seconds_ago)),
    ),
    one("check_keys", "Keys that the last check compared.", |page| {
        page.check.as_ref().map_or(0.0, |check| size(check.keys))
    }),
    one(
        "check_differing_keys",
        "Keys that the last check found changed by others.",
        |page| {
            page.check
                .as_ref()
                .map_or(0.0, |check| size(check.differed))
        },
    ),
    one(
        "check_unmended_keys",
        "Those of them that are still wrong in the standby.",
        |page| page.check.as_ref().map_or(0.0, |check| size(check.left)),
    ),
    many(
        "certificate_expiry_timestamp_seconds",
        "When the first certificate of a link expires.",
        &["link"],
        |page| {
            let links = page.certificates.iter();
            let links = links.filter_map(|it| Some((vec![it.link.as_str()], float(it.expires?))));
            links.collect()
        },
    ),
    many(
        "link_verified",
        "1 if the certificates of the other end of a TLS link are verified.",
        &["link"],
        |page| {
            let links = page.certificates.iter();
            let links = links.map(|it| (vec![it.link.as_str()], flag(it.is_verified)));
            links.collect()
        },
    ),
];

/// Names of things; the value is always 1.
pub(super) const INFO: &[Family] = &[
    many(
        "build_info",
        "Version of the program.",
        &["version"],
        |page| vec![(vec![page.version.as_str()], 1.0)],
    ),
    many(
        "stream_info",
        "Name of the stream, and the clusters and the member id in hexadecimal, once known.",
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
];

/// All of them, under the headings of the guide.
pub(super) const ALL: &[(&str, &[Family])] = &[
    ("In sync or not", SYNC),
    ("The way of the entries", LOG),
    ("The two clusters", CLUSTERS),
    ("Snapshots of the primary", SNAPSHOT),
    ("Checks and certificates", CARE),
    ("Names", INFO),
];

/// Every value of the label `phase`.
const PHASES: [&str; 6] = [
    "waiting",
    "joining",
    "contacting",
    "installing",
    "streaming",
    "halted",
];

pub(super) fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

/// A time in seconds since 1970, from an age; 0 for never.
fn at(page: &Page, seconds_ago: Option<f64>) -> f64 {
    seconds_ago.map_or(0.0, |ago| page.unix_time - ago)
}

#[allow(
    clippy::cast_precision_loss,
    reason = "a gauge is a float; 2^53 is far away"
)]
pub(super) fn float(value: u64) -> f64 {
    value as f64
}

pub(super) fn size(value: usize) -> f64 {
    float(value as u64)
}

pub(super) fn revision(value: i64) -> f64 {
    float(u64::try_from(value).unwrap_or(0))
}
