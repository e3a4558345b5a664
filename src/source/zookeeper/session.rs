//! The ZooKeeper source as the daemon runs it. IO.

use std::convert::Infallible;

use async_trait::async_trait;
use tokio_util::sync::CancellationToken;

use super::follow::follow;
use super::{ZooKeeperView, check};
use crate::client::Cluster;
use crate::config::ZooKeeperSettings;
use crate::exit::Halt;
use crate::ledger::checkpoint::RecordedSource;
use crate::pipeline::resolve::Rules;
use crate::replica::Replica;
use crate::source::Event;
use crate::source::{Context, Primary, Session, Source, Stop};
use crate::standby::EtcdStandby;
use crate::standby::shared::KeySample;
use crate::status::SourceView;
use crate::text::message;
use crate::zookeeper::CLUSTER;

pub(in crate::source) struct ZooKeeperSource {
    settings: ZooKeeperSettings,
}

struct ReplicationSession<'a> {
    context: &'a Context,
    settings: &'a ZooKeeperSettings,
}

impl ZooKeeperSource {
    pub(in crate::source) fn new(settings: &ZooKeeperSettings) -> Self {
        Self {
            settings: settings.clone(),
        }
    }
}

#[async_trait]
impl Source for ZooKeeperSource {
    /// Does not contact ZooKeeper yet: a connection needs the zxid in the checkpoint.
    async fn connect<'a>(&'a self, context: &'a Context) -> Result<Box<dyn Session + 'a>, Stop> {
        let settings = &self.settings;
        Ok(Box::new(ReplicationSession { context, settings }))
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
        let was_copied =
            matches!(&replica.checkpoint().source, RecordedSource::ZooKeeper(it) if it.is_copied);
        let (context, copied) = (self.context, CancellationToken::new());
        let publish = |view: &ZooKeeperView| {
            context.board().source.send_replace(SourceView::from(view));
            if view.is_copied {
                copied.cancel();
            }
        };
        let standby = replica.standby().cluster().another_connection();
        let logging = Box::pin(log_leftovers(context, &standby, &copied));
        context.control.report(Event::Streams);
        let Err(error) = tokio::select! {
            () = context.stop.cancelled() => return Stop::Cancelled,
            failed = follow(self.settings, replica, &publish) => failed,
            never = logging, if !was_copied => match never {},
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
    let options = &context.config.replica;
    let remarks = [
        message![
            "leftover keys that have no ZooKeeper node are kept until you delete them",
            hint =
                "list them with `etcd-syncer check`, using the same servers, endpoints and stream"
        ],
        message![
            "keys whose value differs from their ZooKeeper node were not adopted",
            hint = "adopt them with `etcd-syncer check --repair --take`, using the same servers, \
                    endpoints and stream"
        ],
    ];
    match check::leftovers(standby, &options.stream, &options.scope).await {
        Ok(lists) => {
            for (keys, remark) in lists
                .iter()
                .zip(remarks)
                .filter(|(keys, _)| !keys.is_empty())
            {
                tracing::warn!(keys = %KeySample::of(keys.iter()), "{remark}");
            }
        }
        Err(error) => {
            let message = message![
                "cannot list leftover keys",
                hint = "list them with `etcd-syncer check`"
            ];
            tracing::warn!(%error, "{message}");
        }
    }
    std::future::pending().await
}
