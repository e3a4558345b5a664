//! A source that delivers the fake primary's raft log to the real pipeline. It stands in for the
//! learner and its peer port, which `tests/fast/simulation` covers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_fakes::fake_etcd::FakeEtcd;
use etcd_syncer_fakes::fake_etcd::grpc::Route as _;
use etcd_syncer_model::ledger::checkpoint;
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_model::pipeline::{ApplyRules, CommittedEntry};
use etcd_syncer_replica::install::InstallError;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{Input, Replica};
use etcd_syncer_source::raft::fetch_snapshot::fetch_target;
use etcd_syncer_source::{Context, Event, OpenSource, Primary, Session, Source, Stop};
use tempfile::NamedTempFile;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::process::Process;
use crate::world::Site;

const HEARTBEAT_EVERY: Duration = Duration::from_millis(250);
/// As in the real learner.
const SILENCE_MAX: Duration = Duration::from_millis(700);

#[derive(Clone)]
pub(crate) struct Learner {
    pub(crate) process: Process,
}

struct LearnerSession<'a> {
    process: &'a Process,
    site: Site,
    cx: &'a Context,
    rules: Rules,
}

#[async_trait]
impl OpenSource for Learner {
    async fn open(&self, _: &Context, _: bool) -> Result<Arc<dyn Source>, Fatal> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Source for Learner {
    async fn connect<'a>(&'a self, cx: &'a Context) -> Result<Box<dyn Session + 'a>, Stop> {
        let version = Version::parse(self.process.world.scenario.version).unwrap();
        Ok(Box::new(LearnerSession {
            process: &self.process,
            site: Site::of_url(&cx.config.primary.as_ref().unwrap().endpoints[0]),
            cx,
            rules: Rules::of(version).unwrap(),
        }))
    }
}

#[async_trait]
impl Session for LearnerSession<'_> {
    fn primary(&self) -> Primary {
        Primary {
            cluster: ClusterId(self.cluster().lock().cluster_id),
            member: Some(MemberId(2)),
            rules: self.rules,
            sees_all_revisions: true,
            other_instances: Vec::new(),
            silence_max: Some(SILENCE_MAX),
        }
    }

    async fn replicate(&mut self, replica: &mut Replica<EtcdStandby>) -> Stop {
        if replica.checkpoint().phase != checkpoint::Phase::Streaming {
            let installing = Box::pin(self.install_snapshot(replica));
            match self.cx.stop.run_until_cancelled(installing).await {
                Some(Ok(())) => {}
                Some(Err(error)) => return Stop::Halt(error.halt()),
                None => return Stop::Cancelled,
            }
        }
        let (sender, entries) = mpsc::unbounded_channel();
        let (_rules, apply_rules) = watch::channel(Ok(ApplyRules::Fixed(self.rules)));
        let flush = Arc::<Notify>::default();
        let input = Input {
            entries,
            durable: watch::Sender::default(),
            primary: self.cx.primary_members(),
            apply_rules,
            hurry: Some(Arc::clone(&flush)),
            interrupted: CancellationToken::new(),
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
    fn cluster(&self) -> &FakeEtcd {
        self.process.world.cluster(self.site)
    }

    /// The real learner gets this snapshot once the operator has added it again, as advised.
    async fn install_snapshot(
        &self,
        replica: &mut Replica<EtcdStandby>,
    ) -> Result<(), InstallError> {
        let primary = self.cx.config.primary.as_ref().unwrap();
        let file = NamedTempFile::new_in(&self.cx.config.data_dir).unwrap();
        self.cx.control.report(Event::WaitsForSnapshot("waiting for a snapshot".into()));
        let target = loop {
            match fetch_target(primary, file.as_file(), file.path(), u64::MAX).await {
                Ok(target) => break target,
                Err(_) => sleep(HEARTBEAT_EVERY).await,
            }
        };
        self.cx.control.report(Event::InstallsSnapshot);
        Box::pin(replica.install(target, self.rules)).await
    }

    /// Receives the entries after `last`, and heartbeats.
    async fn receive(
        &self,
        mut last: RaftIndex,
        sender: mpsc::UnboundedSender<Vec<CommittedEntry>>,
    ) -> Infallible {
        let link = self.process.link(self.site);
        let mut changed = self.cluster().lock().changed.subscribe();
        loop {
            link.carry_event().await;
            changed.mark_unchanged();
            if let Some(entries) = self.entries_after(last) {
                last = RaftIndex(last.0 + entries.len() as u64);
                self.cx.facts().learner.send_modify(|learner| {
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
        let primary = self.cluster().lock();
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
