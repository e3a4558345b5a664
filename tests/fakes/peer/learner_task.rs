//! Spawns a learner task for tests, and keeps the other ends of its channels.

use std::sync::Arc;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_harness::PATIENCE;
use etcd_syncer_net::peer::snapshot::SpoolFile;
use etcd_syncer_net::peer::{Inbound, Transport};
use etcd_syncer_source::raft::learner::{Channels, Delivery, Installed, Learner, LearnerEnd};
use etcd_syncer_status::LearnerStatus;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub struct LearnerTask {
    pub end: JoinHandle<LearnerEnd>,
    pub deliveries: mpsc::UnboundedReceiver<Delivery>,
    pub durable: watch::Sender<RaftIndex>,
    pub standby_error: watch::Sender<Option<etcd_syncer_replica::WriteFailure>>,
    pub view: watch::Receiver<LearnerStatus>,
    pub stop: CancellationToken,
}

/// A snapshot that the learner delivered for installation.
pub struct Delivered {
    pub database: Arc<SpoolFile>,
    pub at: LogPosition,
    pub installed: Installed,
}

impl LearnerTask {
    /// Starts a learner that resumes at `from`, or waits for a snapshot if that is `None`.
    pub fn start(
        us: MemberId,
        from: Option<LogPosition>,
        (inbox, transport): (mpsc::Receiver<Inbound>, Transport),
    ) -> Self {
        let (deliveries_in, deliveries) = mpsc::unbounded_channel();
        let (durable, durable_out) = watch::channel(RaftIndex(0));
        let (view_in, view) = watch::channel(LearnerStatus::default());
        let standby_error = watch::Sender::default();
        let channels = Channels {
            inbox,
            deliveries: deliveries_in,
            durable: durable_out,
            standby_error: standby_error.subscribe(),
            covered: watch::Sender::default().subscribe(),
            view: view_in,
        };
        let mut learner = Learner::new(us, 64 << 20, transport, channels);
        if let Some(from) = from {
            learner.follow(from).unwrap();
        }
        let stop = CancellationToken::new();
        Self {
            end: tokio::spawn(learner.run(stop.clone())),
            deliveries,
            durable,
            standby_error,
            view,
            stop,
        }
    }

    /// Waits for the task to exit.
    pub async fn end(&mut self) -> LearnerEnd {
        let end = timeout(PATIENCE, &mut self.end).await;
        end.expect("the task exits").unwrap()
    }

    pub async fn deliver(&mut self) -> Delivery {
        let delivery = timeout(PATIENCE, self.deliveries.recv()).await;
        delivery.expect("an event arrives").expect("the task is running")
    }

    pub async fn snapshot(&mut self) -> Delivered {
        match self.deliver().await {
            Delivery::Snapshot { database, at, installed } => Delivered { database, at, installed },
            other => panic!("{other:?}"),
        }
    }
}
