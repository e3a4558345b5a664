//! The metrics of a ZooKeeper stream, and of any stream with shared keys. Pure.

use super::row::Samples::Figure;
use super::row::{Family, metric};

pub(super) const FAMILIES: &[Family] = &[
    metric(
        "shared_foreign_keys",
        "Keys in a shared scope that only other clients or streams have.",
        Figure("foreign_keys"),
    ),
    metric(
        "shared_shadowed_keys",
        "Keys of this stream that are shadowed by a key of another client or stream.",
        Figure("shadowed_keys"),
    ),
    metric("zookeeper_zxid", "Highest zxid of the current session.", Figure("zxid")),
    metric("zookeeper_nodes", "Replicated nodes.", Figure("nodes")),
    metric("zookeeper_ephemeral_nodes", "Replicated ephemeral nodes.", Figure("ephemeral_nodes")),
    metric("zookeeper_holding", "1 while deletions are held back.", Figure("holding")),
    metric("zookeeper_held_keys", "Keys whose deletion is held back.", Figure("held_keys")),
    metric(
        "zookeeper_other_tree",
        "1 while ZooKeeper's tree is empty, different from the replicated one, or older.",
        Figure("other_tree"),
    ),
    metric(
        "zookeeper_unreadable_nodes",
        "Nodes whose ACL denies reading.",
        Figure("unreadable_nodes"),
    ),
    metric(
        "zookeeper_oversized_nodes",
        "Nodes that are too large for the standby.",
        Figure("oversized_nodes"),
    ),
    metric("zookeeper_reads_total", "Reads of a node's data or children.", Figure("reads")),
    metric(
        "zookeeper_failures_total",
        "Lost connections, and failed attempts to connect.",
        Figure("failures"),
    ),
    metric(
        "zookeeper_fixed_total",
        "Changes that a comparison found before a watch event reported them.",
        Figure("fixed"),
    ),
];
