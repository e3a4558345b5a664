//! The response body of a stream that a member dialled, which carries the learner's messages to
//! that member. IO.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::peer::member_link::{MemberLink, StreamKind};
use crate::peer::state::TransportState;

/// Yields queued messages, plus a link heartbeat immediately and then periodically.
///
/// Ends when the member redials or the transport stops. A msgapp stream carries only link
/// heartbeats, because a member panics on a frame there that it cannot decode (rule H4;
/// `rafthttp/msgappv2_codec.go` decode).
pub(super) struct ServedStream {
    shared: Arc<TransportState>,
    kind: StreamKind,
    queue: mpsc::Receiver<Bytes>,
    heartbeat: Interval,
    ended: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl ServedStream {
    pub(super) fn new(
        shared: Arc<TransportState>,
        link: &Arc<MemberLink>,
        kind: StreamKind,
    ) -> Self {
        let mut heartbeat = interval(shared.config.link_heartbeat);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        shared.stats.streams_served.increment();
        if link.is_served(kind) {
            shared.filter().forget_log(link.id);
        }
        Self {
            queue: link.serve(kind),
            ended: Box::pin(link.ended.clone().cancelled_owned()),
            shared,
            kind,
            heartbeat,
        }
    }
}

impl Drop for ServedStream {
    fn drop(&mut self) {
        self.shared.stats.streams_served.decrement();
    }
}

impl Body for ServedStream {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        match this.queue.poll_recv(context) {
            Poll::Ready(Some(bytes)) if this.kind == StreamKind::Message => {
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            Poll::Ready(Some(_) | None) => return Poll::Ready(None),
            Poll::Pending => {}
        }
        // Flush the queue before ending; `Pending` does not imply that it is empty.
        if this.queue.is_empty() && this.ended.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        if this.heartbeat.poll_tick(context).is_ready() {
            let bytes = this.kind.link_heartbeat();
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        Poll::Pending
    }
}
