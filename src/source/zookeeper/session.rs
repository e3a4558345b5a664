//! The ZooKeeper source as the daemon runs it. IO.

use std::convert::Infallible;

use async_trait::async_trait;
use bytes::Bytes;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::exit::Halt;
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_config::ZooKeeperSettings;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_net::zookeeper::CLUSTER;
use etcd_syncer_replica::Replica;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::standby::shared::{Copies, KeySample};
use etcd_syncer_status::SourceView;
use tokio_util::sync::CancellationToken;

use super::ZooKeeperView;
use super::follow::follow;
use super::write::stored_mark;
use crate::{Context, Event, Primary, Session, Source, Stop};

struct ReplicationSession<'a> {
    context: &'a Context,
    settings: &'a ZooKeeperSettings,
}

#[async_trait]
impl Source for ZooKeeperSettings {
    /// Does not contact ZooKeeper yet: a connection needs the zxid in the checkpoint.
    async fn connect<'a>(&'a self, context: &'a Context) -> Result<Box<dyn Session + 'a>, Stop> {
        Ok(Box::new(ReplicationSession { context, settings: self }))
    }
}

#[async_trait]
impl Session for ReplicationSession<'_> {
    fn primary(&self) -> Primary {
        Primary {
            cluster: CLUSTER,
            member: None,
            rules: Rules::newest(),
            sees_all_revisions: true,
            other_instances: Vec::new(),
            silence_max: None,
        }
    }

    async fn replicate(&mut self, replica: &mut Replica<EtcdStandby>) -> Stop {
        let was_copied = stored_mark(replica).is_copied;
        let context = self.context;
        let standby = replica.standby().cluster().another_connection();
        let withheld = match Box::pin(self.settings_without_credentials(&standby)).await {
            Ok(settings) => settings,
            Err(stop) => return stop,
        };
        let copied = CancellationToken::new();
        let publish = |view: &ZooKeeperView| {
            let mut shown = SourceView::from(view);
            if withheld.is_some() {
                explain_withheld_credentials(&mut shown, view);
            }
            context.facts().source.send_replace(shown);
            if view.is_copied {
                copied.cancel();
            }
        };
        let settings = withheld.as_ref().unwrap_or(self.settings);
        let leftover_report = log_leftovers(context, &standby, &copied);
        context.control.report(Event::Streams);
        let Err(error) = tokio::select! {
            () = context.stop.cancelled() => return Stop::Cancelled,
            failed = follow(settings, replica, &publish) => failed,
            never = leftover_report, if !was_copied => match never {},
        };
        Stop::Halt(Halt::new(error.cause(), &error))
    }
}

impl ReplicationSession<'_> {
    /// The settings to use instead, if anyone can read the standby. Public nodes are then still
    /// replicated, and ZooKeeper itself keeps the others out.
    async fn settings_without_credentials(
        &self,
        standby: &Cluster,
    ) -> Result<Option<ZooKeeperSettings>, Stop> {
        if !self.settings.needs_protected_standby() {
            return Ok(None);
        }
        let admits_anyone = standby.admits_anyone().await.map_err(|failure| {
            tracing::warn!(%failure, "cannot check whom the standby admits, retrying");
            Stop::Reconnect
        })?;
        if !admits_anyone {
            return Ok(None);
        }
        let ensemble = self.settings.ensemble.without_credentials()?;
        Ok(Some(ZooKeeperSettings { ensemble, ..self.settings.clone() }))
    }
}

/// Adds the remedies for a tree with credentials and a standby that anyone can read.
pub fn with_protection_hints(why: impl ToMessage) -> Message {
    message![
        why,
        hint = "enable auth in etcd, or require client certificates there, and restart etcd-syncer",
        hint = "or, if anyone may read the replicated nodes, set --zookeeper-public"
    ]
    .with_id("zookeeper-standby-open")
}

/// Replaces the hints of a denial, which would ask for the login that is already configured.
fn explain_withheld_credentials(shown: &mut SourceView, view: &ZooKeeperView) {
    let error = shown.error.as_mut().filter(|_| view.failures > 0);
    let denial = shown.not_in_sync.as_mut().filter(|_| view.unreadable.count > 0);
    for why in error.into_iter().chain(denial) {
        *why = with_protection_hints(message![
            why.cause(),
            "; the credentials for ZooKeeper are not used, because anyone can read etcd"
        ]);
    }
}

/// Logs the keys that an earlier tool may have left, once the first copy is complete.
async fn log_leftovers(
    context: &Context,
    standby: &Cluster,
    copied: &CancellationToken,
) -> Infallible {
    copied.cancelled().await;
    if let Err(error) = warn_of_leftovers(context, standby).await {
        let message =
            message!["cannot list leftover keys", hint = "list them with `etcd-syncer check`"];
        tracing::warn!(%error, "{message}");
    }
    std::future::pending().await
}

/// Warns of the keys that no stream claims.
async fn warn_of_leftovers(context: &Context, standby: &Cluster) -> Result<(), Failure> {
    let options = &context.config.replica;
    let copies = Copies::of(&options.stream);
    let landmarks = Landmarks::unavailable();
    let survey = copies.survey(standby, options.scope.standby_ranges(), &landmarks).await?;
    let without_node = copies.unclaimed(standby, &survey.foreign).await?;
    let shadowing = copies.unclaimed(standby, &survey.shadowed).await?;
    warn_of_keys(
        &without_node,
        &message![
            "leftover keys that have no ZooKeeper node are kept until you delete them",
            hint = "list them with `etcd-syncer check`, using the same servers, endpoints and \
                    stream"
        ],
    );
    warn_of_keys(
        &shadowing,
        &message![
            "keys whose value differs from their ZooKeeper node were not adopted",
            hint = "adopt them with `etcd-syncer check --repair --take`, using the same servers, \
                    endpoints and stream"
        ],
    );
    Ok(())
}

fn warn_of_keys(keys: &[Bytes], warning: &Message) {
    if !keys.is_empty() {
        tracing::warn!(keys = %KeySample::of(keys.iter()), "{warning}");
    }
}
