//! Converts the ZooKeeper source's status into the rows and figures of the status page. Pure.

use etcd_syncer_base::text::message;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_net::zookeeper::Watches;
use etcd_syncer_status::{SourceRow, SourceView};

use super::status::ZooKeeperView;

fn rows(view: &ZooKeeperView) -> Vec<SourceRow> {
    let mut rows = Vec::new();
    if view.error.is_none() {
        let watches = match view.watches {
            Watches::Recursive => "recursive",
            Watches::OneShot => "one-shot",
        };
        let server = format!("{} at zxid {:#x}, {watches} watches", view.server, view.zxid);
        rows.push(SourceRow::new("server", server, false));
    }
    let nodes = pluralize(view.nodes.nodes, "node");
    rows.push(SourceRow::new(
        "tree",
        format!("{nodes}, {} ephemeral", view.nodes.ephemeral),
        false,
    ));
    if view.is_compared && view.absent_prefixes.count > 0 && view.not_in_sync().is_none() {
        let text = format!("ZooKeeper has no node for {}", view.absent_prefixes);
        rows.push(SourceRow::limit("prefix", text));
    }
    if view.outside > 0 {
        let text =
            format!("no longer updated: {} from earlier prefixes", pluralize(view.outside, "key"));
        rows.push(SourceRow::limit("prefix", text));
    }
    if view.has_applications {
        let text = message![
            "Dubbo consumers on etcd cannot read the instances below /services",
            hint = "configure providers to also register by interface"
        ];
        rows.push(SourceRow::new("dubbo", text, true));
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
            ("held_keys", view.held.as_ref().map_or(0, |held| held.keys as u64)),
            (
                "other_tree",
                view.held.as_ref().is_some_and(|held| held.seconds_left.is_none()).into(),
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
            evidence: "all changes up to the last sync with ZooKeeper's leader are replicated"
                .to_owned(),
            rows: rows(view),
            figures: figures.map(|(name, count)| (name.to_owned(), count)).into(),
            ..Self::default()
        }
    }
}
