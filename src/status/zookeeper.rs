//! The status rows and metrics of the ZooKeeper source, and of any stream that shares its keys with
//! other writers. Pure.

use super::metrics::row::Samples::Computed;
use super::metrics::row::{Family, metric};
use super::page::Page;
use super::source::{SourcePage, SourceRow, SourceView};
use crate::etcd::plural::counted;
use crate::source::zookeeper::ZooKeeperView;
use crate::standby::shared::Counts;
use crate::text::{Escape as _, message};
use crate::zookeeper::Watches;

fn row(label: &str, text: String, is_warning: bool) -> SourceRow {
    SourceRow {
        label: label.to_owned(),
        text,
        is_warning,
    }
}

fn rows(view: &ZooKeeperView) -> Vec<SourceRow> {
    let mut rows = Vec::new();
    if view.error.is_none() {
        let watches = match view.watches {
            Watches::Recursive => "recursive",
            Watches::OneShot => "one-shot",
        };
        let server = format!(
            "{} at zxid {:#x}, {watches} watches",
            view.server, view.zxid
        );
        rows.push(row("server", server, false));
    }
    let nodes = counted(view.nodes.nodes, "node");
    rows.push(row(
        "tree",
        format!("{nodes}, {} ephemeral", view.nodes.ephemeral),
        false,
    ));
    if view.is_compared && view.absent_prefixes.count > 0 && view.not_in_sync().is_none() {
        let text = format!("ZooKeeper has no node for {}", view.absent_prefixes);
        rows.push(row("prefix", text, true));
    }
    if view.outside > 0 {
        let text = format!(
            "{} of earlier prefixes stay as they are",
            counted(view.outside, "key")
        );
        rows.push(row("prefix", text, true));
    }
    if view.has_applications {
        let text = "Dubbo consumers on etcd cannot read the instances below /services: have \
                    providers register by interface, too";
        rows.push(row("dubbo", text.to_owned(), true));
    }
    rows
}

impl From<&ZooKeeperView> for SourceView {
    fn from(view: &ZooKeeperView) -> Self {
        let figures = [
            ("zxid", view.zxid.unsigned_abs()),
            ("nodes", view.nodes.nodes),
            ("ephemeral_nodes", view.nodes.ephemeral),
            ("holding", view.held.is_some().into()),
            (
                "held_keys",
                view.held.as_ref().map_or(0, |held| held.keys as u64),
            ),
            (
                "other_tree",
                view.held
                    .as_ref()
                    .is_some_and(|it| it.seconds_left.is_none())
                    .into(),
            ),
            ("unreadable_nodes", view.unreadable.count),
            ("oversized_nodes", view.too_large.count),
            ("reads", view.reads),
            ("failures", view.failures),
            ("fixed", view.fixed),
        ];
        Self {
            last_heard: view.synced,
            missing: view.backlog as u64,
            behind_since: view.handled,
            error: view.error.clone(),
            not_in_sync: view.not_in_sync(),
            evidence: "ZooKeeper's leader answered a sync, and the changes before it are written"
                .to_owned(),
            rows: rows(view),
            figures: figures.map(|(name, count)| (name.to_owned(), count)).into(),
            ..Self::default()
        }
    }
}

impl SourcePage {
    #[must_use]
    pub fn is_zookeeper(&self) -> bool {
        self.name == "zookeeper"
    }
}

impl Page {
    pub(super) fn add_neighbours(&mut self, counts: &Counts) {
        let Counts {
            foreign,
            shadowed,
            stopped_owner,
        } = counts;
        if let Some(stream) = stopped_owner {
            let remedy = match self.source.is_zookeeper() {
                true => "take them with `etcd-syncer check --repair --take`",
                false => "delete them, so that this stream puts its own",
            };
            let stream = stream.in_quotes();
            self.not_in_sync.get_or_insert(message![
                "stream {stream} has no process, and its keys stand in the place of this stream's: \
                 start it, or {remedy}"
            ]);
        }
        for (name, keys, place) in [
            ("foreign", foreign, "beside"),
            ("shadowed", shadowed, "in the place of"),
        ] {
            self.source
                .figures
                .insert(format!("{name}_keys"), keys.count);
            if keys.count > 0 {
                let text = format!("other writers have {keys} {place} this stream's");
                self.source.rows.push(row(name, text, false));
            }
        }
    }
}

pub(super) const FAMILIES: &[Family] = &[
    metric(
        "shared_foreign_keys",
        "Keys in a shared scope that only other writers have.",
        Computed(|page| page.source.figure("foreign_keys")),
    ),
    metric(
        "shared_shadowed_keys",
        "Keys of this stream in whose place another writer's key stands.",
        Computed(|page| page.source.figure("shadowed_keys")),
    ),
    metric(
        "zookeeper_zxid",
        "Highest zxid of the current session.",
        Computed(|page| page.source.figure("zxid")),
    ),
    metric(
        "zookeeper_nodes",
        "Nodes that exist and are copied.",
        Computed(|page| page.source.figure("nodes")),
    ),
    metric(
        "zookeeper_ephemeral_nodes",
        "The ephemeral ones among them.",
        Computed(|page| page.source.figure("ephemeral_nodes")),
    ),
    metric(
        "zookeeper_holding",
        "1 while deletions are held back.",
        Computed(|page| page.source.figure("holding")),
    ),
    metric(
        "zookeeper_held_keys",
        "Keys whose deletion is held back.",
        Computed(|page| page.source.figure("held_keys")),
    ),
    metric(
        "zookeeper_other_tree",
        "1 while ZooKeeper has an empty, another or an older tree than the one that was copied.",
        Computed(|page| page.source.figure("other_tree")),
    ),
    metric(
        "zookeeper_unreadable_nodes",
        "Nodes whose ACL denies reading.",
        Computed(|page| page.source.figure("unreadable_nodes")),
    ),
    metric(
        "zookeeper_oversized_nodes",
        "Nodes that are too large for the standby.",
        Computed(|page| page.source.figure("oversized_nodes")),
    ),
    metric(
        "zookeeper_reads_total",
        "Reads of a node's data or children.",
        Computed(|page| page.source.figure("reads")),
    ),
    metric(
        "zookeeper_failures_total",
        "Lost connections, and failed attempts to connect.",
        Computed(|page| page.source.figure("failures")),
    ),
    metric(
        "zookeeper_fixed_total",
        "Changes that a comparison found before an event did.",
        Computed(|page| page.source.figure("fixed")),
    ),
];
