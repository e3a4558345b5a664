//! One turn of a stream from ZooKeeper. IO.

use std::convert::Infallible;

use tokio_util::sync::CancellationToken;

use super::turn::Turn;
use crate::config::Config;
use crate::exit::{Exit, Fatal, Halt};
use crate::ledger::checkpoint::{Checkpoint, RecordedSource};
use crate::pipeline::reserved;
use crate::pipeline::resolve::Rules;
use crate::pipeline::scope::Mode;
use crate::source::zookeeper::{self, ZooKeeperSettings, ZooKeeperView, check};
use crate::standby::shared::Sample;
use crate::status::{Phase, SourceView};

pub(super) async fn live(turn: Turn, settings: ZooKeeperSettings) -> Result<Exit, Fatal> {
    let claimed = turn.claim(|| async {
        match turn.search(zookeeper::CLUSTER, Rules::newest()).await? {
            Some(found) => turn.take(found).await,
            None => Ok(None),
        }
    });
    let Some(mut replica) = Box::pin(claimed).await? else {
        return Ok(Exit::Ok);
    };
    let was_copied =
        matches!(&replica.checkpoint().source, RecordedSource::ZooKeeper(it) if it.is_copied);
    let copied = CancellationToken::new();
    let show = |view: &ZooKeeperView| {
        turn.board.source.send_replace(SourceView::from(view));
        if view.is_copied {
            copied.cancel();
        }
    };
    turn.board.phase.send_replace(Phase::Streaming);
    let Err(error) = tokio::select! {
        () = turn.stop.cancelled() => return Ok(Exit::Ok),
        failed = Box::pin(zookeeper::follow(&settings, &mut replica, &show)) => failed,
        never = Box::pin(list_leftovers(&turn, &copied)), if !was_copied => match never {},
    };
    let halt = Halt::new(error.exit(), &error);
    let halt = turn.superseded(&mut replica, &halt).await.unwrap_or(halt);
    Ok(turn.halted(halt).await)
}

/// Names the keys that an earlier tool may have left, once the first copy is complete.
async fn list_leftovers(turn: &Turn, copied: &CancellationToken) -> Infallible {
    copied.cancelled().await;
    let (standby, options) = (turn.standby(), &turn.config.replica);
    let remarks = [
        "leftovers without a node stay until they are deleted; `etcd-syncer check` with the same \
         servers, endpoints and stream lists them",
        "keys with another value than their nodes were not adopted; \
         `etcd-syncer check --repair --take` with the same servers, endpoints and stream takes them",
    ];
    match check::leftovers(standby.cluster(), &options.stream, &options.scope).await {
        Ok(lists) => {
            for (keys, remark) in lists
                .iter()
                .zip(remarks)
                .filter(|(keys, _)| !keys.is_empty())
            {
                tracing::warn!(keys = %Sample::of(keys.iter()), "{remark}");
            }
        }
        Err(error) => tracing::warn!(%error, "cannot list leftovers; `etcd-syncer check` does"),
    }
    std::future::pending().await
}

/// A stream from ZooKeeper and one from etcd that both have the default name would wait for each
/// other's lock like replicas. None also without an answer: the claim refuses it then.
pub(super) async fn name_clash(config: &Config) -> Option<Fatal> {
    let (standby, stream) = (config.standby_client(None), &config.replica.stream);
    let stored = standby
        .cluster()
        .read(&reserved::checkpoint_key(stream))
        .await
        .ok()??;
    let modes = [
        Checkpoint::decode(&stored.value).ok()?.scope.mode,
        config.replica.scope.prefixes().mode,
    ];
    let source = match modes.map(|mode| mode == Mode::ZooKeeper) {
        [true, false] => "ZooKeeper",
        [false, true] => "an etcd primary",
        _ => return None,
    };
    let message =
        format!("stream {stream:?} follows {source}: name this one differently with --stream");
    Some(Fatal::new(Exit::ForeignCheckpoint, message))
}
