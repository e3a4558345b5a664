//! The ZooKeeper source as the daemon runs it. IO.

use std::convert::Infallible;

use async_trait::async_trait;
use bytes::Bytes;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::exit::Halt;
use etcd_syncer_base::text::{Message, message};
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
        let copied = CancellationToken::new();
        let publish = |view: &ZooKeeperView| {
            context.facts().source.send_replace(SourceView::from(view));
            if view.is_copied {
                copied.cancel();
            }
        };
        let standby = replica.standby().cluster().another_connection();
        let leftover_report = log_leftovers(context, &standby, &copied);
        context.control.report(Event::Streams);
        let Err(error) = tokio::select! {
            () = context.stop.cancelled() => return Stop::Cancelled,
            failed = follow(self.settings, replica, &publish) => failed,
            never = leftover_report, if !was_copied => match never {},
        };
        Stop::Halt(Halt::new(error.cause(), &error))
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
