//! The connection state of one member: its URLs, streams and send queues. Shared by the transport's
//! tasks for that member.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::codec;
use super::snapshot_backoff::SnapshotBackoff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamKind {
    MsgApp,
    Message,
}

impl StreamKind {
    pub(super) const ALL: [Self; 2] = [Self::MsgApp, Self::Message];

    /// The name used in request paths.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::MsgApp => "msgapp",
            Self::Message => "message",
        }
    }

    pub(super) fn link_heartbeat(self) -> Bytes {
        Bytes::from_static(match self {
            Self::MsgApp => codec::LINK_HEARTBEAT_MSGAPP,
            Self::Message => codec::LINK_HEARTBEAT_MESSAGE,
        })
    }
}

/// Only responses are queued, of about 60 bytes each. The queue sizes are the same as etcd's.
const STREAM_QUEUE_MESSAGES: usize = 4096;
const POST_QUEUE_MESSAGES: usize = 64;
const SNAPSHOT_REQUESTS_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct MemberLink {
    pub(super) id: MemberId,
    /// Cancelled when the member is removed or the transport stops.
    pub(super) ended: CancellationToken,
    /// Whether the dial tasks have been started.
    pub(super) is_dialled: AtomicBool,
    /// One permit per snapshot request in progress. A leader has one such request, and possibly an
    /// older one: etcd does not cancel the request when it loses leadership.
    pub(super) snapshots: Semaphore,
    snapshot_backoff: Mutex<SnapshotBackoff>,
    /// Whether each stream dialled by the learner is connected, indexed by [`StreamKind`].
    dialled: [AtomicBool; 2],
    /// The send queues of the streams dialled by the member, indexed by [`StreamKind`].
    served: Mutex<[Option<mpsc::Sender<Bytes>>; 2]>,
    posts: mpsc::Sender<Bytes>,
    post_queue: Mutex<Option<mpsc::Receiver<Bytes>>>,
    urls: Mutex<Vec<String>>,
    position: AtomicUsize,
}

impl MemberLink {
    pub(super) fn new(id: MemberId) -> Self {
        let (posts, post_queue) = mpsc::channel(POST_QUEUE_MESSAGES);
        Self {
            id,
            ended: CancellationToken::new(),
            is_dialled: AtomicBool::new(false),
            snapshots: Semaphore::new(SNAPSHOT_REQUESTS_MAX),
            snapshot_backoff: Mutex::default(),
            dialled: Default::default(),
            served: Mutex::default(),
            posts,
            post_queue: Mutex::new(Some(post_queue)),
            urls: Mutex::default(),
            position: AtomicUsize::new(0),
        }
    }

    /// Returns the send queue for a newly dialled stream. As in etcd, it replaces the previous
    /// stream of that kind, whose queue is closed.
    pub(super) fn serve(&self, kind: StreamKind) -> mpsc::Receiver<Bytes> {
        let (sender, queue) = mpsc::channel(STREAM_QUEUE_MESSAGES);
        self.served.lock()[kind as usize] = Some(sender);
        queue
    }

    fn served(&self, kind: StreamKind) -> Option<mpsc::Sender<Bytes>> {
        let sender = self.served.lock()[kind as usize].clone();
        sender.filter(|sender| !sender.is_closed())
    }

    /// Closes a stream that the member dialled.
    pub(super) fn close_served(&self, kind: StreamKind) {
        self.served.lock()[kind as usize] = None;
    }

    pub(super) fn snapshot_backoff(&self) -> MutexGuard<'_, SnapshotBackoff> {
        self.snapshot_backoff.lock()
    }

    pub(super) fn is_served(&self, kind: StreamKind) -> bool {
        self.served(kind).is_some()
    }

    pub(super) fn is_dialled(&self, kind: StreamKind) -> bool {
        self.dialled[kind as usize].load(Ordering::Relaxed)
    }

    pub(super) fn set_dialled(&self, kind: StreamKind, is_up: bool) {
        self.dialled[kind as usize].store(is_up, Ordering::Relaxed);
    }

    /// The queue of messages to POST; `None` after the first call.
    pub(super) fn take_post_queue(&self) -> Option<mpsc::Receiver<Bytes>> {
        self.post_queue.lock().take()
    }

    /// The peer URL to try now. [`MemberLink::next_url`] selects the next one.
    pub(super) fn url(&self) -> Option<String> {
        let urls = self.urls.lock();
        let position = self.position.load(Ordering::Relaxed);
        urls.get(position.checked_rem(urls.len())?).cloned()
    }

    /// Switches to the member's next peer URL after a failure.
    pub(super) fn next_url(&self) {
        self.position.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn set_urls(&self, urls: &[String]) {
        *self.urls.lock() = urls.to_vec();
    }

    pub(super) fn send(&self, message: &Message) -> Option<()> {
        if let Some(stream) = self.served(StreamKind::Message) {
            return match stream.try_send(codec::encode_message(message)) {
                Ok(()) => Some(()),
                Err(mpsc::error::TrySendError::Full(_)) => None,
                // The stream closed just now.
                Err(mpsc::error::TrySendError::Closed(_)) => self.post(message),
            };
        }
        self.post(message)
    }

    fn post(&self, message: &Message) -> Option<()> {
        let bytes = prost::Message::encode_to_vec(message);
        self.posts.try_send(Bytes::from(bytes)).ok()
    }
}
