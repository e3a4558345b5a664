//! The watch source as the daemon runs it. IO.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_base::text::ToMessage as _;
use etcd_syncer_config::{ClusterConfig, WatchSettings};
use etcd_syncer_model::ledger::checkpoint::RecordedSource;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_net::backoff::Backoff;
use etcd_syncer_replica::Replica;
use etcd_syncer_replica::standby::EtcdStandby;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::discover_urls::follow_members;
use super::primary::WatchedPrimary;
use super::session::WatchSession;
use crate::{Context, Event, Primary, Session, Source, Stop};

const FIRST_WAIT: Duration = Duration::from_millis(100);
const LONGEST_WAIT: Duration = Duration::from_secs(3);
/// An idle watch source reads from the primary every 1.5 s.
const SILENCE_MAX: Duration = Duration::from_millis(2_500);

pub(crate) struct WatchSource {
    primary: ClusterConfig,
    settings: WatchSettings,
    is_namespace: AtomicBool,
    _member_poll: AbortOnDropHandle<()>,
}

impl WatchSource {
    pub(crate) fn new(context: &Context, primary: &ClusterConfig, settings: WatchSettings) -> Self {
        let member_poll =
            tokio::spawn(follow_members(primary.clone(), Arc::clone(&context.control)));
        Self {
            primary: primary.clone(),
            settings,
            is_namespace: AtomicBool::new(false),
            _member_poll: AbortOnDropHandle::new(member_poll),
        }
    }

    /// Retries until the primary responds and permits reading.
    async fn connect_with_retry(&self, context: &Context) -> WatchedPrimary {
        let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
        let what = "contacting the primary";
        context.control.report(Event::WaitsForPrimary(what.into()));
        loop {
            let client = context.control.with_discovered(self.primary.clone());
            match WatchedPrimary::discover(&client, &context.config.replica.scope).await {
                Ok(primary) => return primary,
                Err(error) => context.cannot_join(&error.to_message()),
            }
            sleep(backoff.next_wait()).await;
        }
    }
}

#[async_trait]
impl Source for WatchSource {
    async fn connect<'a>(&'a self, context: &'a Context) -> Result<Box<dyn Session + 'a>, Stop> {
        let connection = self.connect_with_retry(context);
        let mut primary = context.unless_stopped(connection).await.ok_or(Stop::Cancelled)?;
        primary.held_bytes_max = context.config.process.receive_bytes_max;
        primary.snapshot_bytes_max = context.config.process.snapshot_bytes_max;
        primary.is_namespace = self.is_namespace.load(Ordering::Relaxed);
        Ok(Box::new(WatchSession {
            context,
            primary,
            settings: self.settings,
            flush: Arc::default(),
            is_namespace: &self.is_namespace,
        }))
    }
}

#[async_trait]
impl Session for WatchSession<'_> {
    fn primary(&self) -> Primary {
        Primary {
            cluster: self.primary.id,
            member: None,
            rules: Rules::newest(),
            sees_all_revisions: self.primary.sees_all_keys(),
            other_instances: Vec::new(),
            silence_max: Some(SILENCE_MAX),
        }
    }

    /// The archiver has its own watch, so the session only shows whether the primary responds.
    async fn archive(&mut self) -> Stop {
        self.context.control.report(Event::Streams);
        tokio::select! {
            () = self.context.stop.cancelled() => Stop::Cancelled,
            () = self.publish_contact() => Stop::Yield,
        }
    }

    async fn replicate(&mut self, replica: &mut Replica<EtcdStandby>) -> Stop {
        let checkpoint = replica.checkpoint();
        let was_raft = checkpoint.source == RecordedSource::Raft && checkpoint.index.0 > 0;
        let standby = EtcdStandby::new(replica.standby().cluster().another_connection());
        tokio::select! {
            Err(stop) = self.resume(replica) => stop,
            never = self.primary.poll_status() => match never {},
            never = self.primary.confirm_no_auth() => match never {},
            never = self.publish_status() => match never {},
            never = self.respond_to_commands(standby, was_raft) => match never {},
        }
    }
}
