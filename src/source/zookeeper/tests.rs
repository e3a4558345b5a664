//! Tests the mirror against a model of a ZooKeeper server, with changes and disconnects between
//! reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::ledger::checkpoint::zookeeper::Mark;
use etcd_syncer_model::pipeline::resolve::{
    Change, DigestKey, Position, PrimaryState, ResolverSettings, Rules,
};
use etcd_syncer_model::pipeline::scope::{Mode, Prefixes, Scope};
use etcd_syncer_net::zookeeper::Watches;
use etcd_syncer_net::zookeeper::codec::{NodePart, Read, ReadOutcome, Znode};

use super::mirror::Mirror;

const PATHS: [&str; 8] = ["/r/a", "/r/a/b", "/r/a/b/c", "/r/a/d", "/r/x", "/r/x/y", "/r/xx", "/rr"];

#[derive(Clone, Default)]
struct Server {
    nodes: BTreeMap<String, Znode>,
    denied: BTreeSet<&'static str>,
    zxid: i64,
    watches: Watches,
    armed: BTreeSet<Read>,
    events: Vec<Read>,
}

impl Server {
    fn with(paths: &[&str], zxid: i64) -> Self {
        let mut server = Self { zxid, ..Self::default() };
        paths.iter().for_each(|path| server.change(path, false));
        server
    }

    fn children(&self, path: &str) -> Vec<Bytes> {
        let all = self.nodes.keys().filter_map(|node| node.rsplit_once('/'));
        all.filter(|(parent, _)| *parent == path).map(|(_, name)| name.to_owned().into()).collect()
    }

    fn fire(&mut self, part: NodePart, path: &str) {
        let read = Read { part, path: Bytes::from(path.to_owned()) };
        let fires = match (self.watches, part) {
            (Watches::Recursive, NodePart::Data) => !self.denied.contains(path),
            (Watches::Recursive | Watches::OneShot, _) => self.armed.remove(&read),
        };
        self.events.extend(fires.then_some(read));
    }

    /// Creates, sets or deletes a node, if the tree allows it.
    fn change(&mut self, path: &str, deletes: bool) {
        let parent = path.rsplit_once('/').unwrap().0;
        let count = self.nodes.len();
        self.zxid += 1;
        if deletes && self.children(path).is_empty() && self.nodes.remove(path).is_some() {
            self.armed.remove(&Read::children(path.to_owned().into()));
        } else if parent.is_empty() || self.nodes.contains_key(parent) {
            let new = Znode {
                czxid: self.zxid,
                pzxid: self.zxid,
                is_ephemeral: path.ends_with(['c', 'd']),
                ..Znode::default()
            };
            self.nodes.entry(path.to_owned()).or_insert(new).mzxid = self.zxid;
        } else {
            return;
        }
        self.fire(NodePart::Data, path);
        if self.nodes.len() != count {
            self.nodes.entry(parent.to_owned()).and_modify(|node| node.pzxid = self.zxid);
            self.fire(NodePart::Children, parent);
        }
    }

    fn read(&mut self, read: &Read) -> ReadOutcome {
        let path = std::str::from_utf8(&read.path).unwrap();
        let (children, Some(node)) = (self.children(path), self.nodes.get(path)) else {
            return ReadOutcome::Missing;
        };
        if self.denied.contains(path) {
            return ReadOutcome::Denied;
        }
        self.armed.insert(read.clone());
        match read.part {
            NodePart::Children => ReadOutcome::Children(children),
            NodePart::Data => {
                ReadOutcome::Node(Znode { has_children: !children.is_empty(), ..node.clone() })
            }
        }
    }
}

struct Stream {
    server: Server,
    mirror: Mirror,
    ledger: PrimaryState,
}

fn scope() -> Arc<Scope> {
    let prefixes = Prefixes {
        include: vec!["/r".into()],
        exclude: vec!["/r/x".into()],
        rewrite: Vec::new(),
        mode: Mode::ZooKeeper,
    };
    Arc::new(Scope::new(prefixes).unwrap())
}

impl Stream {
    fn of(server: Server) -> Self {
        let settings = ResolverSettings {
            digest_key: DigestKey::new(&[0; 32]),
            lease_ttl_min: 0,
            rules: Rules::newest(),
            voters: 1,
        };
        let ledger = PrimaryState::new(settings, Position::START);
        let mirror = Mirror::new(scope(), Duration::ZERO, &Mark::default(), &ledger);
        let mut stream = Self { server, mirror, ledger };
        stream.reconnect();
        stream.settle();
        stream
    }

    fn reconnect(&mut self) {
        self.server.armed.clear();
        self.server.events.clear();
        self.mirror.connected(self.server.watches, self.server.zxid, &self.ledger);
    }

    fn restart(&mut self) {
        self.mirror = Mirror::new(scope(), Duration::ZERO, &self.mirror.mark(), &self.ledger);
        self.reconnect();
    }

    fn step(&mut self, mut meanwhile: impl FnMut(&mut Server)) {
        meanwhile(&mut self.server);
        if self.mirror.is_round_over() {
            self.mirror.begin_round(std::mem::take(&mut self.server.events));
        }
        let outcomes = self.mirror.next_batch().into_iter().map(|read| {
            meanwhile(&mut self.server);
            self.server.read(&read)
        });
        let puts = self.mirror.apply_outcomes(outcomes.collect(), &self.ledger);
        let deletes = self.mirror.deletions(self.server.zxid, Duration::ZERO);
        self.ledger
            .apply(&Change { puts, ..Change::deleting(deletes.iter().map(KeyRange::single)) });
    }

    fn settle(&mut self) {
        (0..30).for_each(|_| self.step(|_| ()));
        assert_eq!(self.mirror.reads_left(), 0);
    }

    fn is_equal(&self) -> bool {
        let is_copied = |path: &str| !["/r/x", "/r/x/y", "/rr"].contains(&path);
        let nodes = self.server.nodes.iter().filter(|(path, _)| is_copied(path));
        let keys = self.ledger.keys().map(|(key, meta)| (key, meta.modified.0));
        keys.eq(nodes.map(|(path, node)| (path.as_bytes(), node.mzxid)))
            && self.mirror.live.nodes == self.ledger.keys().len() as u64
            && self.mirror.held_deletions(Duration::ZERO).is_none()
    }
}

#[test]
fn keys_converge_under_random_changes_and_disconnects() {
    for seed in 0..2_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let watches = [Watches::Recursive, Watches::OneShot][seed as usize % 2];
        let mut stream = Stream::of(Server { watches, ..Server::with(&["/r", "/r/stays"], 0) });
        for _ in 0..random.usize(..30) {
            match random.u8(..15) {
                0 => stream.reconnect(),
                1 => stream.restart(),
                2 => stream.mirror.compare(&stream.ledger),
                _ => stream.step(|server| {
                    for _ in 0..random.u8(..4) {
                        server.change(random.choice(PATHS).unwrap(), random.bool());
                    }
                }),
            }
            assert!(stream.ledger.key(b"/r/stays").is_some(), "seed {seed}");
        }
        stream.settle();
        assert!(stream.is_equal(), "seed {seed}");
    }
}

#[test]
fn a_different_tree_deletes_nothing_unless_an_operator_allows_it() {
    let ours = Server::with(&["/r", "/r/a", "/r/b"], 10);
    for (other, reason) in [
        (Server::with(&[], 0), "has no node /r"),
        (Server::with(&["/r", "/r/c"], 0), "not the node"),
        (Server::with(&["/r", "/r/c"], 99), "not the node"),
        (Server::with(&["/r"], 10), "earlier zxid"),
        (Server { zxid: 1 << 32, ..Server::with(&["/r"], 10) }, "earlier zxid"),
    ] {
        for returns in [false, true] {
            let mut stream = Stream::of(ours.clone());
            stream.server = other.clone();
            for interrupt in [Stream::reconnect, Stream::restart] {
                interrupt(&mut stream);
                stream.settle();
                let held = stream.mirror.held_deletions(Duration::MAX).unwrap();
                assert!(held.reason.contains(reason), "{held:?}");
                assert!(stream.ledger.key(b"/r/a").is_some());
                stream.server.zxid += 100;
            }
            if returns {
                stream.server = ours.clone();
                stream.reconnect();
            } else {
                stream.mirror.allow_deletions(&stream.ledger);
            }
            stream.settle();
            assert!(stream.is_equal(), "{reason} {returns}");
        }
    }
}

#[test]
fn keys_below_an_unreadable_node_are_kept() {
    let mut stream = Stream::of(Server::with(&["/r", "/r/a", "/r/a/b"], 0));
    stream.server.denied.insert("/r/a");
    stream.server.change("/r/a/d", false);
    stream.restart();
    stream.settle();
    assert_eq!((stream.ledger.keys().len(), stream.mirror.unreadable.len()), (3, 1));
    stream.server.denied.clear();
    stream.mirror.retry(&stream.ledger);
    stream.settle();
    assert!(stream.is_equal() && stream.mirror.unreadable.is_empty());
}

#[test]
fn a_new_unreadable_node_is_found_in_its_parents_list() {
    for watches in [Watches::Recursive, Watches::OneShot] {
        let mut stream = Stream::of(Server { watches, ..Server::with(&["/r", "/r/a"], 0) });
        stream.server.denied.insert("/r/a/b");
        stream.server.change("/r/a/b", false);
        stream.settle();
        stream.mirror.retry(&stream.ledger);
        stream.settle();
        assert_eq!(Vec::from_iter(&stream.mirror.unreadable), ["/r/a/b"], "{watches:?}");
    }
}

#[test]
fn deletions_are_written_before_the_comparison_finishes() {
    let mut server = Server::with(&["/r"], 0);
    (0..600).for_each(|number| server.change(&format!("/r/{number}d"), false));
    let mut stream = Stream::of(server);
    stream.server.change("/r/99d", true);
    stream.reconnect();
    (0..3).for_each(|_| stream.step(|_| ()));
    assert!(stream.is_equal() && !stream.mirror.is_compared());
}

#[test]
fn outstanding_deletions_do_not_count_as_a_loss_after_a_restart() {
    let mut stream = Stream::of(Server::with(&["/r"], 0));
    for generation in 0..4 {
        stream.server.nodes.retain(|path, _| path == "/r");
        (0..20)
            .for_each(|number| stream.server.change(&format!("/r/{generation}-{number}d"), false));
        stream.mirror = Mirror::new(scope(), Duration::MAX, &stream.mirror.mark(), &stream.ledger);
        stream.reconnect();
        (0..3).for_each(|_| stream.step(|_| ()));
    }
    assert_eq!(stream.ledger.keys().len(), 81);
    stream.settle();
    assert!(stream.is_equal());
}
