//! Metrics under the names of earlier releases, for dashboards and alerts that still use them. Each
//! has the value of its successor. Pure.

use super::row::Samples::{Computed, Path, Paths};
use super::row::{Family, metric};

/// When a metric is renamed, its former name is added here.
pub(crate) const ALL: &[Family] = &[
    metric(
        "raft_index",
        "Older name of received_index, applied_index, durable_index and others, by stage.",
        Paths(
            "stage",
            &[
                ("received", "/raft/received"),
                ("committed", "/raft/committed"),
                ("leader_commit", "/raft/leader_commit"),
                ("applied", "/raft/applied"),
                ("durable", "/raft/durable"),
                ("acknowledged", "/raft/acknowledged"),
            ],
        ),
    ),
    metric(
        "leader_last_heard_seconds",
        "Older name: time since leader_contact_timestamp_seconds, +Inf before the first.",
        Computed(|page| page.raft.last_heard_seconds.unwrap_or(f64::INFINITY)),
    ),
    metric(
        "revision",
        "Older name of primary_revision and standby_revision.",
        Paths("cluster", &[("primary", "/revision/primary"), ("standby", "/revision/standby")]),
    ),
    metric(
        "transactions_sent_total",
        "Older name of transactions_total.",
        Path("/batches/attempts"),
    ),
    metric("held_bytes", "Older name of buffered_bytes.", Path("/transport/held_bytes")),
    metric(
        "messages_total",
        "Older name of discarded_messages_total and rejections_total.",
        Paths(
            "fate",
            &[
                ("reject_sent", "/transport/rejects_sent"),
                ("append_dropped", "/transport/appends_dropped"),
                ("stale", "/transport/messages_stale"),
                ("malformed", "/transport/messages_malformed"),
                ("refused", "/transport/messages_refused"),
            ],
        ),
    ),
    metric(
        "streams",
        "Older name of peer_streams.",
        Paths(
            "direction",
            &[("dialled", "/transport/streams_dialled"), ("served", "/transport/streams_served")],
        ),
    ),
    metric(
        "primary_state",
        "Older name of primary_keys, primary_leases and queued_entries.",
        Paths(
            "what",
            &[
                ("keys", "/primary_state/keys"),
                ("leases", "/primary_state/leases"),
                ("queued_entries", "/primary_state/queued_entries"),
            ],
        ),
    ),
    metric(
        "standby_leases",
        "Older name of primary_leases, which the standby stores in its ledger.",
        Paths(
            "state",
            &[("held", "/leases/held"), ("ending", "/leases/ending"), ("unseen", "/leases/unseen")],
        ),
    ),
    metric(
        "standby_lease_events_total",
        "Older name of entries_total for the kinds lease_grant and lease_revoke.",
        Paths(
            "event",
            &[
                ("granted", "/leases/granted"),
                ("revoked", "/leases/revoked"),
                ("renewed", "/leases/renewed"),
                ("lost", "/leases/lost"),
                ("restored", "/leases/restored"),
            ],
        ),
    ),
    metric(
        "snapshot",
        "Older name of snapshot_index, snapshot_keys and others.",
        Paths(
            "what",
            &[
                ("index", "/snapshot/index"),
                ("received_bytes", "/snapshot/received_bytes"),
                ("keys", "/snapshot/keys"),
                ("keys_compared", "/snapshot/keys_compared"),
                ("puts", "/snapshot/puts"),
                ("deletes", "/snapshot/deletes"),
                ("same_value", "/snapshot/same_value"),
                ("value_bytes", "/snapshot/value_bytes"),
                ("seconds", "/snapshot/seconds"),
                ("seconds_left", "/snapshot/seconds_left"),
            ],
        ),
    ),
    metric("is_voter", "Older name of promoted_to_voter.", Path("/is_voter")),
    // The current metric of this name has no label.
    metric(
        "standby_users",
        "With the label, older name of standby_users and standby_users_without_password.",
        Paths(
            "what",
            &[("all", "/standby_users/users"), ("not_carried", "/standby_users/not_carried")],
        ),
    ),
    metric(
        "standby_auth",
        "Older name of standby_auth_enabled and standby_auth_pending.",
        Paths(
            "state",
            &[
                ("enabled", "/standby_users/auth_enabled"),
                ("pending", "/standby_users/enable_pending"),
            ],
        ),
    ),
];

/// Pairs of a histogram's legacy name and the successor from which it is copied.
pub(crate) const HISTOGRAMS: &[(&str, &str)] =
    &[("standby_txn_seconds", "batch_duration_seconds"), ("batch_ops", "batch_operations")];
