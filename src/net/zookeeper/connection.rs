//! A connection to one ZooKeeper server. Its session ends with the connection. IO.
//!
//! A background task owns the socket, so that pings are sent and events are collected while the
//! caller is writing to etcd.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use etcd_syncer_base::text::{Message, ToMessage, message};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::codec::{self, BadResponse, HANDSHAKE_BYTES_MAX, Incoming, Read, Reply, Request};
use crate::tls::{ConnectionError, Stream, Target, Tls};

const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// A server that is starting up accepts connections but does not respond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const PING_EVERY: Duration = Duration::from_secs(2);
/// By default, a follower that has lost its leader closes its connections after this time
/// (`syncLimit`).
const SILENCE_MAX: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

const EVENT_BYTES_MAX: usize = 64 << 20;
/// Memory overhead of an event, excluding its path.
const EVENT_BYTES: usize = 64;

/// Why a connection cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum Disconnect {
    Connect(#[from] ConnectionError),
    Io(#[from] io::Error),
    #[error(transparent)]
    Response(#[from] BadResponse),
    Silent(Duration),
    Closed,
    Overflow,
}

impl ToMessage for Disconnect {
    fn to_message(&self) -> Message {
        match self {
            Self::Connect(error) => describe_error(error),
            Self::Io(error) => error
                .get_ref()
                .and_then(|inner| inner.downcast_ref())
                .map_or_else(|| error.to_message(), describe_error),
            Self::Response(error) => error.to_message(),
            Self::Silent(timeout) => message!["no response within {timeout:?}"],
            Self::Closed => message!["the server closed the connection"],
            Self::Overflow => {
                message!["too many nodes changed while the standby was not accepting writes"]
            }
        }
    }
}

/// Rewords the errors of the `tls` module, whose messages refer to URLs and etcd.
fn describe_error(error: &ConnectionError) -> Message {
    if let ConnectionError::TlsServer { .. } = error {
        message!["the port uses TLS", hint = "set --zookeeper-cacert"]
    } else if let ConnectionError::HungUp { .. } | ConnectionError::HungUpAfterCertificate(_) =
        error
    {
        "the server closed the connection: it is starting, has no quorum, is behind the last \
         zxid seen, or does not accept this client"
            .into()
    } else if let ConnectionError::Unreachable { why, .. } = error {
        why.to_message()
    } else {
        error.to_message()
    }
}

#[derive(Default)]
struct Events {
    reads: BTreeSet<Read>,
    bytes: usize,
}

type Replies = mpsc::UnboundedSender<Result<Reply, Disconnect>>;

/// Dropping the connection closes the session. The channels contain at most one call.
pub struct Connection {
    requests: mpsc::UnboundedSender<Vec<u8>>,
    replies: mpsc::UnboundedReceiver<Result<Reply, Disconnect>>,
    events: watch::Sender<Events>,
    xid: i32,
}

impl Connection {
    /// Opens a new session. Fails if the server is behind `zxid`.
    pub async fn open(
        server: &Target,
        tls: Option<&Tls>,
        zxid: i64,
        frame_bytes_max: usize,
    ) -> Result<Self, Disconnect> {
        let mut buffer = BytesMut::new();
        let handshake = async {
            let mut stream = Stream::connect(server, tls, None).await?;
            send(&mut stream, &codec::connect(zxid, SESSION_TIMEOUT)).await?;
            let frame = next_frame(&mut stream, &mut buffer, HANDSHAKE_BYTES_MAX).await?;
            Ok::<_, Disconnect>((stream, codec::connected(frame)?))
        };
        let (stream, granted) = within(CONNECT_TIMEOUT, handshake).await??;
        let (requests, outgoing) = mpsc::unbounded_channel();
        let (incoming, replies) = mpsc::unbounded_channel();
        let events = watch::Sender::default();
        let collected = events.clone();
        tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(stream);
            let sending = send_all(writer, outgoing, PING_EVERY.min(granted / 3));
            let receiving = receive_all(reader, buffer, frame_bytes_max, &incoming, &collected);
            if let Err(reason) = tokio::try_join!(sending, receiving) {
                let _dropped = incoming.send(Err(reason));
            }
        });
        Ok(Self { requests, replies, events, xid: 0 })
    }

    /// Sends the requests together and waits for their replies. Not cancel safe.
    pub async fn call_all(&mut self, requests: &[Request]) -> Result<Vec<Reply>, Disconnect> {
        let mut frames = Vec::new();
        let mut xids = Vec::new();
        for request in requests {
            self.xid = self.xid.checked_add(1).unwrap_or(1);
            xids.push(request.encode(self.xid, &mut frames));
        }
        // If the task has failed, its error is waiting in `replies`.
        let _failed = self.requests.send(frames);
        let mut replies = Vec::new();
        for xid in xids {
            let reply =
                within(REPLY_TIMEOUT, self.replies.recv()).await?.ok_or(Disconnect::Closed)??;
            if reply.xid != xid {
                return Err(BadResponse::Malformed.into());
            }
            replies.push(reply);
        }
        Ok(replies)
    }

    pub async fn call(&mut self, request: Request) -> Result<Reply, Disconnect> {
        let reply = self.call_all(&[request]).await?.pop();
        reply.ok_or(Disconnect::Closed)
    }

    /// Drains the collected events. A server sends an event before any reply that reflects the
    /// change, so these cover every change seen in a reply.
    pub(super) fn take_events(&mut self) -> BTreeSet<Read> {
        self.events.send_replace(Events::default()).reads
    }

    /// Waits until there is an event. Cancel safe.
    pub(super) async fn changed(&mut self) -> Result<(), Disconnect> {
        let mut events = self.events.subscribe();
        tokio::select! {
            _ = events.wait_for(|events| !events.reads.is_empty()) => Ok(()),
            unsolicited = self.replies.recv() => {
                unsolicited.ok_or(Disconnect::Closed)??;
                Err(BadResponse::Malformed.into())
            }
        }
    }
}

async fn within<T>(time: Duration, work: impl Future<Output = T>) -> Result<T, Disconnect> {
    timeout(time, work).await.map_err(|_| Disconnect::Silent(time))
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), frames: &[u8]) -> io::Result<()> {
    writer.write_all(frames).await?;
    writer.flush().await
}

async fn send_all(
    mut writer: impl AsyncWrite + Unpin,
    mut outgoing: mpsc::UnboundedReceiver<Vec<u8>>,
    ping_every: Duration,
) -> Result<(), Disconnect> {
    let encoded = |request: Request| {
        let mut frame = Vec::new();
        request.encode(0, &mut frame);
        frame
    };
    loop {
        match timeout(ping_every, outgoing.recv()).await {
            Ok(Some(frames)) => send(&mut writer, &frames).await?,
            Ok(None) => return Ok(send(&mut writer, &encoded(Request::close())).await?),
            Err(_idle) => send(&mut writer, &encoded(Request::ping())).await?,
        }
    }
}

async fn receive_all(
    mut reader: impl AsyncRead + Unpin,
    mut buffer: BytesMut,
    frame_bytes_max: usize,
    replies: &Replies,
    events: &watch::Sender<Events>,
) -> Result<(), Disconnect> {
    loop {
        match Incoming::decode(next_frame(&mut reader, &mut buffer, frame_bytes_max).await?)? {
            Incoming::Pong => {}
            Incoming::Reply(reply) => replies.send(Ok(reply)).map_err(|_| Disconnect::Closed)?,
            Incoming::Event(_) if events.borrow().bytes > EVENT_BYTES_MAX => {
                return Err(Disconnect::Overflow);
            }
            Incoming::Event(read) => events.send_modify(|events| {
                let bytes = EVENT_BYTES + read.path.len();
                if events.reads.insert(read) {
                    events.bytes += bytes;
                }
            }),
        }
    }
}

async fn next_frame(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    bytes_max: usize,
) -> Result<Bytes, Disconnect> {
    loop {
        if let Some(frame) = codec::frame(buffer, bytes_max)? {
            return Ok(frame);
        }
        buffer.reserve(16 << 10);
        if within(SILENCE_MAX, reader.read_buf(buffer)).await?? == 0 {
            return Err(Disconnect::Closed);
        }
    }
}
