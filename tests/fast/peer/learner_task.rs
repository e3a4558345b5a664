//! Spawns a learner task for tests, and keeps the other ends of its channels.

use std::sync::Arc;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_net::peer::snapshot::SpoolFile;
use etcd_syncer_net::peer::{Inbound, Transport};
use etcd_syncer_source::raft::learner::{Channels, Delivery, Installed, Learner, LearnerEnd};
use etcd_syncer_status::LearnerStatus;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) struct LearnerTask {
    pub(crate) end: JoinHandle<LearnerEnd>,
    pub(crate) deliveries: mpsc::UnboundedReceiver<Delivery>,
    pub(crate) durable: watch::Sender<RaftIndex>,
    pub(crate) standby_error: watch::Sender<Option<etcd_syncer_replica::WriteFailure>>,
    pub(crate) view: watch::Receiver<LearnerStatus>,
    pub(crate) stop: CancellationToken,
}

/// A snapshot that the learner delivered for installation.
pub(crate) struct Delivered {
    pub(crate) database: Arc<SpoolFile>,
    pub(crate) at: LogPosition,
    pub(crate) installed: Installed,
}

impl LearnerTask {
    /// Starts a learner that resumes at `from`, or waits for a snapshot if that is `None`.
    pub(crate) fn start(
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
}
