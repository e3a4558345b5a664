//! Dials one stream of one member, reads it, and redials when it ends. The transport runs two such
//! tasks per member, for all members, so that a new leader already has its streams. IO.
//!
//! ```text
//! dial --200--> read --closed, idle or corrupt--> wait --> dial
//!   |             +--unknown field--> report, stop dialling
//!   +--410 from the primary--> report the removal, redial every 5 s
//!   +--anything else--> back off, up to about a second
//! ```
//!
//! A stream is read continuously, even if its messages are dropped. TCP backpressure is not an
//! option: a member closes a stream that is not read for 5 s.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/rafthttp/stream.go` streamReader.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, timeout};

use super::codec::{self, Frame, StreamDecoder};
use super::handshake::{self, DialResponse, Identity};
use super::inbound::Inbound;
use super::member_link::{MemberLink, StreamKind};
use super::state::{Sender, TransportState};
use super::stats::Channel;
use super::version::Version;
use crate::error_chain::with_causes;
use crate::tls::http_client::Exchange;

/// Minimum interval between dials of one stream: ten per second, as in etcd.
const DIAL_INTERVAL: Duration = Duration::from_millis(100);

const DIAL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A stream that closes sooner than this counts as a failed dial.
const STREAM_TIME_MIN: Duration = Duration::from_secs(1);

/// Interval between dials after a member has reported the learner's removal.
const REMOVED_INTERVAL: Duration = Duration::from_secs(5);

/// Reads one stream of one member until the member is removed or the transport stops.
pub(super) async fn run(shared: Arc<TransportState>, link: Arc<MemberLink>, kind: StreamKind) {
    let ended = link.ended.clone();
    let mut dialer = Dialer { shared, link, kind, failures: 0, reported: None };
    ended.run_until_cancelled(dialer.run()).await;
    tracing::debug!(member = %dialer.link.id, kind = kind.name(), "stopped dialling");
}

struct Dialer {
    shared: Arc<TransportState>,
    link: Arc<MemberLink>,
    kind: StreamKind,
    /// Consecutive dials that failed or whose stream closed early.
    failures: u32,
    /// The last refusal that was reported, to suppress repeats.
    reported: Option<DialResponse>,
}

enum DialOutcome {
    Streamed,
    Failed,
    Removed,
    /// The stream carried an unknown field.
    Unknown,
}

impl Dialer {
    async fn run(&mut self) {
        while let Some(Sender { identity, version }) = self.joined().await {
            let started = Instant::now();
            let pause = match self.dial(identity, version).await {
                DialOutcome::Streamed if started.elapsed() >= STREAM_TIME_MIN => {
                    self.failures = 0;
                    jittered(DIAL_INTERVAL)
                }
                DialOutcome::Streamed | DialOutcome::Failed => {
                    self.failures = self.failures.saturating_add(1);
                    backoff(self.failures)
                }
                DialOutcome::Removed => REMOVED_INTERVAL,
                DialOutcome::Unknown => return,
            };
            sleep(pause).await;
        }
    }

    /// Waits until the identity and the version to advertise are known.
    async fn joined(&self) -> Option<Sender> {
        let mut identity = self.shared.identity.subscribe();
        let mut versions = self.shared.versions.subscribe();
        let identity = (*identity.wait_for(Option::is_some).await.ok()?)?;
        let versions = (*versions.wait_for(Option::is_some).await.ok()?)?;
        Some(Sender { identity, version: versions.server })
    }

    async fn dial(&mut self, identity: Identity, version: Version) -> DialOutcome {
        let Some(url) = self.link.url() else {
            return DialOutcome::Failed;
        };
        let call = handshake::dial(identity, version, self.kind, self.link.id);
        let config = &self.shared.config;
        let opened = call.open(config.tls.as_ref(), &url, config.response_timeout).await;
        let exchange = match opened {
            Ok(exchange) => exchange,
            Err(error) => {
                self.note_failure(&error);
                return DialOutcome::Failed;
            }
        };
        let status = exchange.response.status();
        if status == StatusCode::OK {
            return self.stream(exchange, identity).await;
        }
        let headers = exchange.response.headers().clone();
        let reply =
            timeout(config.response_timeout, exchange.read(handshake::REFUSAL_BYTES_MAX)).await;
        let body = reply.ok().and_then(Result::ok).map(|reply| reply.body).unwrap_or_default();
        let response = handshake::classify_dial_response(status, &headers, &body, identity);
        self.handle_refusal(response).await
    }

    async fn stream(&mut self, mut exchange: Exchange, identity: Identity) -> DialOutcome {
        self.reported = None;
        tracing::debug!(member = %self.link.id, kind = self.kind.name(), "raft stream opened");
        let streaming = Streaming::begin(self);
        let read = self.read(exchange.response.body_mut(), identity).await;
        drop(streaming);
        let member = self.link.id;
        let kind = self.kind.name();
        match read {
            Ok(why) => tracing::debug!(%member, kind, why, "raft stream closed"),
            Err(error) if self.shared.report_unknown(member, &error).await => {
                return DialOutcome::Unknown;
            }
            Err(error) => {
                self.shared.stats.stream_errors.increment();
                let error = with_causes(&error).to_string();
                tracing::warn!(%member, kind, error, "raft stream closed");
            }
        }
        DialOutcome::Streamed
    }

    /// Reads until the stream ends, and returns the reason.
    ///
    /// After the process was suspended, the socket can still contain data of a stream that the
    /// member closed long ago. Treating that stream as live would make the learner respond to the
    /// leader, which would then POST its whole backlog.
    async fn read(
        &self,
        body: &mut Incoming,
        identity: Identity,
    ) -> Result<&'static str, codec::CodecError> {
        let member = self.link.id;
        let limit_bytes = self.shared.config.frame_bytes_max;
        let (mut decoder, channel) = match self.kind {
            StreamKind::MsgApp => {
                (StreamDecoder::msgapp(member, identity.us, limit_bytes), Channel::MsgApp)
            }
            StreamKind::Message => (StreamDecoder::message(limit_bytes), Channel::Message),
        };
        loop {
            let read_started = Instant::now();
            let frame = match timeout(self.shared.config.stream_idle_timeout, body.frame()).await {
                Err(_) => return Ok("idle timeout"),
                Ok(None) => return Ok("closed by the member"),
                Ok(Some(Err(_))) => return Ok("connection lost"),
                Ok(Some(Ok(frame))) => frame,
            };
            if read_started.elapsed() >= CLOSED_AFTER {
                return Ok("closed by the member while this instance was stalled");
            }
            let Ok(chunk) = frame.into_data() else {
                continue;
            };
            self.shared.stats.bytes(channel).add(chunk.len());
            decoder.push(&chunk);
            while let Some(frame) = decoder.next_frame()? {
                if let Frame::Message(message) = frame {
                    self.shared.handle_message(identity.us, member, message).await;
                }
            }
        }
    }

    async fn handle_refusal(&mut self, response: DialResponse) -> DialOutcome {
        let member = self.link.id;
        let kind = self.kind.name();
        let is_new = self.reported.replace(response) != Some(response);
        if is_new && response != DialResponse::NotKnownYet {
            tracing::warn!(%member, kind, answer = ?response, "a member rejected a raft stream");
        }
        match response {
            DialResponse::Removed => {
                if is_new {
                    self.shared.note_removed(member).await;
                }
                DialOutcome::Removed
            }
            DialResponse::ClusterMismatch { theirs } => {
                if is_new {
                    let report = Inbound::ClusterMismatch { at: member, theirs };
                    self.shared.notify_learner(report).await;
                }
                self.link.next_url();
                DialOutcome::Failed
            }
            DialResponse::ToMismatch => {
                self.link.next_url();
                DialOutcome::Failed
            }
            DialResponse::Streaming
            | DialResponse::NotKnownYet
            | DialResponse::IncompatibleVersion
            | DialResponse::Unexpected(_) => DialOutcome::Failed,
        }
    }

    fn note_failure(&mut self, error: &(dyn std::error::Error + 'static)) {
        self.link.next_url();
        self.reported = None;
        let member = self.link.id;
        let kind = self.kind.name();
        let error = with_causes(error).to_string();
        if self.failures == 0 && self.kind == StreamKind::Message {
            tracing::warn!(%member, error, "cannot reach a member of the primary");
        } else {
            tracing::debug!(%member, kind, error, "cannot dial a raft stream");
        }
    }
}

/// Marks the stream as connected until dropped.
struct Streaming<'a>(&'a Dialer);

impl<'a> Streaming<'a> {
    fn begin(dialer: &'a Dialer) -> Self {
        dialer.link.set_dialled(dialer.kind, true);
        dialer.shared.stats.streams_dialled.increment();
        Self(dialer)
    }
}

impl Drop for Streaming<'_> {
    fn drop(&mut self) {
        let Dialer { shared, link, .. } = self.0;
        link.set_dialled(self.0.kind, false);
        shared.filter().forget_log(link.id);
        shared.stats.streams_dialled.decrement();
    }
}

fn backoff(failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(10);
    jittered((DIAL_INTERVAL * 2_u32.pow(doublings)).min(DIAL_INTERVAL_MAX))
}

fn jittered(pause: Duration) -> Duration {
    pause + pause.mul_f64(fastrand::f64() / 4.0)
}

/// A member sends a link heartbeat every 1.7 s, and closes a stream when a write blocks for 5 s.
const CLOSED_AFTER: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_at_most_1250_ms() {
        let bounds = [100, 200, 400, 800, 1000, 1000];
        for (failures, least) in (1..).zip(bounds) {
            let pause = backoff(failures);
            let least = Duration::from_millis(least);
            assert!(pause >= least && pause <= least * 5 / 4, "{failures}: {pause:?}");
        }
        assert!(backoff(u32::MAX) <= Duration::from_millis(1250));
    }
}
