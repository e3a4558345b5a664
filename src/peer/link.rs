//! The connection state of one member: URLs, streams and send queues.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::codec;
use super::pause::Pauses;
use crate::etcd::ids::MemberId;
use crate::etcd::pb::raftpb::Message;
use crate::tls::{Target, UrlError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamKind {
    MsgApp,
    Message,
}

impl StreamKind {
    pub(super) const ALL: [Self; 2] = [Self::MsgApp, Self::Message];

    /// As in request paths.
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

/// Only answers are queued, of about 60 bytes each.
const STREAM_QUEUE_MESSAGES: usize = 4096;

/// Messages that wait to be POSTed to a member; about 60 bytes each.
const POST_QUEUE_MESSAGES: usize = 64;

#[derive(Debug)]
pub(crate) struct Link {
    pub(super) id: MemberId,
    /// Cancelled when the member is removed or the transport stops.
    pub(super) ended: CancellationToken,
    /// Something POSTs to it.
    pub(super) is_posted_to: AtomicBool,
    /// Its dial tasks have been started.
    pub(super) is_dialled: AtomicBool,
    /// Snapshot requests of the member that are under way.
    pub(super) snapshots: AtomicUsize,
    pauses: Mutex<Pauses>,
    /// Which streams that we dialled are up, by [`StreamKind`].
    dialled: [AtomicBool; 2],
    served: [Slot; 2],
    posts: mpsc::Sender<Bytes>,
    post_queue: Mutex<Option<mpsc::Receiver<Bytes>>>,
    urls: Mutex<Vec<String>>,
    position: AtomicUsize,
}

/// The stream that a member dialled; a new dial takes the place of the last one.
#[derive(Debug, Default)]
struct Slot(Mutex<(u64, Option<mpsc::Sender<Bytes>>)>);

/// A place on a [`Link`] from where messages are to be written to the member.
#[derive(Debug)]
pub(super) struct Seat {
    link: Arc<Link>,
    kind: StreamKind,
    generation: u64,
    /// Closed when another dial takes the place, or the member is gone.
    pub(super) queue: mpsc::Receiver<Bytes>,
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut slot = lock(&self.link.slot(self.kind).0);
        if slot.0 == self.generation {
            slot.1 = None;
        }
    }
}

impl Link {
    pub(super) fn new(id: MemberId) -> Self {
        let (posts, post_queue) = mpsc::channel(POST_QUEUE_MESSAGES);
        Self {
            id,
            ended: CancellationToken::new(),
            is_posted_to: AtomicBool::new(false),
            is_dialled: AtomicBool::new(false),
            snapshots: AtomicUsize::new(0),
            pauses: Mutex::default(),
            dialled: Default::default(),
            served: Default::default(),
            posts,
            post_queue: Mutex::new(Some(post_queue)),
            urls: Mutex::default(),
            position: AtomicUsize::new(0),
        }
    }

    /// Takes the place of the stream that was served so far, and ends it.
    pub(super) fn take_seat(self: &Arc<Self>, kind: StreamKind) -> Seat {
        let (sender, queue) = mpsc::channel(STREAM_QUEUE_MESSAGES);
        let mut slot = lock(&self.slot(kind).0);
        slot.0 += 1;
        slot.1 = Some(sender);
        Seat {
            link: Arc::clone(self),
            kind,
            generation: slot.0,
            queue,
        }
    }

    /// Ends a stream that the member dialled.
    pub(super) fn hang_up(&self, kind: StreamKind) {
        lock(&self.slot(kind).0).1 = None;
    }

    pub(super) fn pauses(&self) -> MutexGuard<'_, Pauses> {
        lock(&self.pauses)
    }

    pub(super) fn is_served(&self, kind: StreamKind) -> bool {
        lock(&self.slot(kind).0).1.is_some()
    }

    pub(super) fn is_dialled(&self, kind: StreamKind) -> bool {
        self.dialled_flag(kind).load(Ordering::Relaxed)
    }

    pub(super) fn set_dialled(&self, kind: StreamKind, is_up: bool) {
        self.dialled_flag(kind).store(is_up, Ordering::Relaxed);
    }

    /// The queue of messages to be POSTed; None if it was taken before.
    pub(super) fn take_post_queue(&self) -> Option<mpsc::Receiver<Bytes>> {
        lock(&self.post_queue).take()
    }

    /// The URL to be tried now; one of several after [`Link::turn_url`].
    pub(super) fn url(&self) -> Option<String> {
        let urls = lock(&self.urls);
        let position = self.position.load(Ordering::Relaxed);
        urls.get(position.checked_rem(urls.len())?).cloned()
    }

    /// The same, read.
    pub(super) fn target(&self) -> Option<Result<Target, UrlError>> {
        self.url().map(|url| Target::parse(&url))
    }

    /// The URL just tried does not work: try the next one.
    pub(super) fn turn_url(&self) {
        self.position.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn set_urls(&self, urls: &[String]) {
        let mut present = lock(&self.urls);
        if present.as_slice() != urls {
            *present = urls.to_vec();
        }
    }

    pub(super) fn send(&self, message: &Message) -> Option<()> {
        let stream = lock(&self.slot(StreamKind::Message).0).1.clone();
        if let Some(stream) = stream {
            return match stream.try_send(codec::encode_message(message)) {
                Ok(()) => Some(()),
                Err(mpsc::error::TrySendError::Full(_)) => None,
                // It has just ended.
                Err(mpsc::error::TrySendError::Closed(_)) => self.post(message),
            };
        }
        self.post(message)
    }

    fn post(&self, message: &Message) -> Option<()> {
        let bytes = prost::Message::encode_to_vec(message);
        self.posts.try_send(Bytes::from(bytes)).ok()
    }

    fn slot(&self, kind: StreamKind) -> &Slot {
        let [msgapp, message] = &self.served;
        match kind {
            StreamKind::MsgApp => msgapp,
            StreamKind::Message => message,
        }
    }

    fn dialled_flag(&self, kind: StreamKind) -> &AtomicBool {
        let [msgapp, message] = &self.dialled;
        match kind {
            StreamKind::MsgApp => msgapp,
            StreamKind::Message => message,
        }
    }
}

/// Ignores poisoning: the guarded values stay consistent after a panic.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
