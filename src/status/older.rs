//! Metrics by the names of earlier releases, for dashboards and alerts that use them. The values
//! are those of their successors. Pure.

use super::families::{flag, float, revision, size};
use super::family::{Family, many, one};
use super::snapshot::SnapshotPage;

/// A metric that is renamed keeps its former name here.
pub(super) const ALL: &[Family] = &[
    many(
        "raft_index",
        "Older name of received_index, applied_index, durable_index and others, by stage.",
        &["stage"],
        |page| {
            let raft = &page.raft;
            let stages = [
                ("received", raft.received),
                ("committed", raft.committed),
                ("leader_commit", raft.leader_commit),
                ("applied", raft.applied),
                ("durable", raft.durable),
                ("acknowledged", raft.acknowledged),
            ];
            stages
                .map(|(stage, index)| (vec![stage], float(index)))
                .into()
        },
    ),
    one(
        "leader_last_heard_seconds",
        "Older name: time since leader_contact_timestamp_seconds, +Inf before the first.",
        |page| page.raft.last_heard_seconds.unwrap_or(f64::INFINITY),
    ),
    many(
        "revision",
        "Older name of primary_revision and standby_revision.",
        &["cluster"],
        |page| {
            vec![
                (vec!["primary"], revision(page.revision.primary)),
                (vec!["standby"], revision(page.revision.standby)),
            ]
        },
    ),
    one(
        "transactions_sent_total",
        "Older name of transactions_total.",
        |page| float(page.batches.attempts),
    ),
    one("held_bytes", "Older name of buffered_bytes.", |page| {
        size(page.transport.held_bytes)
    }),
    many(
        "messages_total",
        "Older name of discarded_messages_total and rejections_total.",
        &["fate"],
        |page| {
            let transport = &page.transport;
            let fates = [
                ("reject_sent", transport.rejects_sent),
                ("append_dropped", transport.appends_dropped),
                ("stale", transport.messages_stale),
                ("malformed", transport.messages_malformed),
                ("refused", transport.messages_refused),
            ];
            fates.map(|(fate, count)| (vec![fate], float(count))).into()
        },
    ),
    many(
        "streams",
        "Older name of peer_streams.",
        &["direction"],
        |page| {
            vec![
                (vec!["dialled"], float(page.transport.streams_dialled)),
                (vec!["served"], float(page.transport.streams_served)),
            ]
        },
    ),
    many(
        "primary_state",
        "Older name of primary_keys, primary_leases and queued_entries.",
        &["what"],
        |page| {
            let state = &page.primary_state;
            let sizes = [
                ("keys", state.keys),
                ("leases", state.leases),
                ("queued_entries", state.queued_entries),
            ];
            sizes.map(|(what, count)| (vec![what], size(count))).into()
        },
    ),
    many(
        "standby_leases",
        "Older name of primary_leases, which the standby holds in its ledger.",
        &["state"],
        |page| {
            let leases = &page.leases;
            let states = [
                ("held", leases.held),
                ("ending", leases.ending),
                ("unseen", leases.unseen),
            ];
            states
                .map(|(state, count)| (vec![state], size(count)))
                .into()
        },
    ),
    many(
        "standby_lease_events_total",
        "Older name of entries_total for the kinds lease_grant and lease_revoke.",
        &["event"],
        |page| {
            let leases = &page.leases;
            let events = [
                ("granted", leases.granted),
                ("revoked", leases.revoked),
                ("renewed", leases.renewed),
                ("lost", leases.lost),
                ("restored", leases.restored),
            ];
            events
                .map(|(event, count)| (vec![event], float(count)))
                .into()
        },
    ),
    many(
        "snapshot",
        "Older name of snapshot_index, snapshot_keys and others.",
        &["what"],
        |page| {
            let figures: [(&str, OfSnapshot); 10] = [
                ("index", |it| float(it.index)),
                ("received_bytes", |it| float(it.received_bytes)),
                ("keys", |it| size(it.keys)),
                ("keys_compared", |it| size(it.keys_compared)),
                ("puts", |it| size(it.puts)),
                ("deletes", |it| size(it.deletes)),
                ("same_value", |it| size(it.same_value)),
                ("value_bytes", |it| float(it.value_bytes)),
                ("seconds", |it| it.seconds),
                ("seconds_left", |it| it.seconds_left.unwrap_or_default()),
            ];
            let snapshot = page.snapshot.as_ref();
            let figures = figures.map(|(what, of)| (vec![what], snapshot.map_or(0.0, of)));
            figures.into()
        },
    ),
    one("is_voter", "Older name of promoted_to_voter.", |page| {
        flag(page.is_voter)
    }),
    // The name is in use without a label, too.
    many(
        "standby_users",
        "With the label, older name of standby_users and standby_users_without_password.",
        &["what"],
        |page| {
            let users = page.standby_users.as_ref();
            let (all, lacking) =
                users.map_or((0, 0), |users| (users.users, users.not_carried.len()));
            vec![
                (vec!["all"], size(all)),
                (vec!["not_carried"], size(lacking)),
            ]
        },
    ),
    many(
        "standby_auth",
        "Older name of standby_auth_enabled and standby_auth_pending.",
        &["state"],
        |page| {
            let users = page.standby_users.as_ref();
            let is_enabled = users.is_some_and(|users| users.auth_enabled);
            let is_pending = users.is_some_and(|users| users.enable_pending.is_some());
            vec![
                (vec!["enabled"], flag(is_enabled)),
                (vec!["pending"], flag(is_pending)),
            ]
        },
    ),
];

/// A figure of the snapshot that is installed.
type OfSnapshot = fn(&SnapshotPage) -> f64;

/// Histograms: the older name, and the successor that is copied.
pub(super) const HISTOGRAMS: &[(&str, &str)] = &[
    ("standby_txn_seconds", "batch_duration_seconds"),
    ("batch_ops", "batch_operations"),
];
