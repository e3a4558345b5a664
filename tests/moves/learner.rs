//! A source that delivers the fake primary's raft log to the real pipeline. It stands in for the
//! learner and its peer port, which `tests/fast/simulation` covers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use etcd_syncer::etcd::version::Version;
use etcd_syncer::exit::Fatal;
use etcd_syncer::ledger::checkpoint;
use etcd_syncer::pipeline::entry::Committed;
use etcd_syncer::pipeline::resolve::Rules;
use etcd_syncer::pipeline::{ApplyRules, CommittedEntry};
use etcd_syncer::replica::{Input, Replica};
use etcd_syncer::source::{
    Context, Environment, Event, OpenSource, Primary, Session, Source, Stop,
};
use etcd_syncer::standby::EtcdStandby;
use etcd_syncer::text::Side;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, timeout};

use crate::fake_etcd::grpc::Route as _;
use crate::network::Process;

const HEARTBEAT_EVERY: Duration = Duration::from_millis(250);
/// As in the real learner.
const SILENCE_MAX: Duration = Duration::from_millis(700);

#[derive(Clone)]
pub(crate) struct Learner(pub(crate) Process);

struct LearnerSession<'a> {
    process: &'a Process,
    cx: &'a Context,
    rules: Rules,
}

#[async_trait]
impl OpenSource for Learner {
    async fn open(&self, _: &Environment, _: bool) -> Result<Arc<dyn Source>, Fatal> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Source for Learner {
    async fn connect<'a>(&'a self, cx: &'a Context) -> Result<Box<dyn Session + 'a>, Stop> {
        let version = Version::parse(self.0.world.scenario.version).unwrap();
        let (process, rules) = (&self.0, Rules::of(version).unwrap());
        Ok(Box::new(LearnerSession { process, cx, rules }))
    }
}

#[async_trait]
impl Session for LearnerSession<'_> {
    fn primary(&self) -> Primary {
        Primary {
            cluster: ClusterId(self.process.world.primary.lock().cluster_id),
            member: Some(MemberId(2)),
            rules: self.rules,
            sees_all_revisions: true,
            other_instances: Vec::new(),
            silence_max: Some(SILENCE_MAX),
        }
    }

    async fn replicate(&mut self, replica: &mut Replica<EtcdStandby>) -> Stop {
        if replica.checkpoint().phase != checkpoint::Phase::Streaming {
            tracing::info!("the instance needs a snapshot");
            self.process.world.state().needs_snapshot = true;
            self.process.killed.cancel();
            return std::future::pending().await;
        }
        let (sender, entries) = mpsc::unbounded_channel();
        let (_rules, judge) = watch::channel(Ok(ApplyRules::Fixed(self.rules)));
        let flush = Arc::<Notify>::default();
        let input = Input {
            entries,
            durable: watch::Sender::default(),
            primary: self.cx.primary(),
            judge,
            hurry: Some(Arc::clone(&flush)),
        };
        self.cx.control.report(Event::Streams);
        let from = replica.checkpoint().index;
        tokio::select! {
            biased;
            end = Box::pin(replica.follow(input, &self.cx.stop)) => end.halt().into(),
            never = self.receive(from, sender) => match never {},
        }
    }
}

impl LearnerSession<'_> {
    /// Receives the entries after `last`, and heartbeats.
    async fn receive(
        &self,
        mut last: RaftIndex,
        sender: mpsc::UnboundedSender<Vec<CommittedEntry>>,
    ) -> Infallible {
        let (primary, link) = (
            &self.process.world.primary,
            self.process.link(Side::Primary),
        );
        let mut changed = primary.lock().changed.subscribe();
        loop {
            link.carry_event().await;
            changed.mark_unchanged();
            if let Some(entries) = self.entries_after(last) {
                last = RaftIndex(last.0 + entries.len() as u64);
                self.cx.board().learner.send_modify(|learner| {
                    (learner.last_heard, learner.leader_commit) = (Some(Instant::now()), last);
                });
                self.cx.control.replica.current_from.send_replace(last);
                if !entries.is_empty() {
                    sender.send(entries).expect("the replica outlives this");
                }
            }
            let _changed_or_heartbeat = timeout(HEARTBEAT_EVERY, changed.changed()).await;
        }
    }

    /// `None` if the primary is not running.
    fn entries_after(&self, last: RaftIndex) -> Option<Vec<CommittedEntry>> {
        let primary = self.process.world.primary.lock();
        let entries = primary.log.iter().zip(1..).skip(last.0 as usize);
        let entries = entries.map(|((term, data), index)| CommittedEntry {
            entry: Committed {
                index: RaftIndex(index),
                term: Term(*term),
                kind: 0,
                data: data.clone(),
            },
            members: None,
        });
        primary.is_running.then(|| entries.collect())
    }
}
