//! Encodes and decodes the part of ZooKeeper's client protocol that a read-only client needs. Pure.
//!
//! A frame is a length followed by a record. Numbers are big-endian. Strings, buffers and lists
//! start with their length, which is -1 for null.
//!
//! # Source
//! ZooKeeper `zookeeper-jute/src/main/resources/zookeeper.jute`, `ZooDefs.OpCode`.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use etcd_syncer_base::etcd::secret::Credentials;
use etcd_syncer_base::text::{Message, ToMessage, message};

const GET_DATA: i32 = 4;
const GET_CHILDREN: i32 = 8;
const SYNC: i32 = 9;
const PING: i32 = 11;
const MULTI_READ: i32 = 22;
const AUTH: i32 = 100;
const ADD_WATCH: i32 = 106;
const CLOSE: i32 = -11;
const FAILED: i32 = -1;

const EVENT_XID: i32 = -1;
const PING_XID: i32 = -2;
const AUTH_XID: i32 = -4;

const PERSISTENT_RECURSIVE: i32 = 1;

pub(super) const HANDSHAKE_BYTES_MAX: usize = 256;

/// Also returned for a request that fails with an exception on the server.
pub const MARSHALLING_ERROR: i32 = -5;
pub const UNIMPLEMENTED: i32 = -6;
pub const NO_NODE: i32 = -101;
pub const NO_AUTH: i32 = -102;

/// A response that cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum BadResponse {
    Malformed,
    NeedsLogin,
    Denied,
    TooLarge(usize),
    Code(i32),
}

impl ToMessage for BadResponse {
    fn to_message(&self) -> Message {
        match self {
            Self::Malformed => {
                message!["not a ZooKeeper response", hint = "specify the client port, usually 2181"]
            }
            Self::NeedsLogin => message![
                "the server requires a login",
                hint = "set --zookeeper-user and --zookeeper-password-file if it accepts the \
                        digest scheme (SASL is not supported)"
            ],
            Self::Denied => message![
                "the server denied access",
                hint = "check --zookeeper-user and its password"
            ],
            Self::TooLarge(bytes) => {
                message!["a response of {bytes} bytes exceeds --receive-bytes-max"]
            }
            Self::Code(code) => message!["the server responded with error {code}"],
        }
    }
}

impl BadResponse {
    fn of(code: i32) -> Self {
        match code {
            -124 => Self::NeedsLogin,
            NO_AUTH | -115 => Self::Denied,
            _ => Self::Code(code),
        }
    }
}

impl From<bytes::TryGetError> for BadResponse {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Malformed
    }
}

/// A request, built field by field. Does not implement `Debug`, because a login contains a
/// password.
#[derive(Clone)]
#[must_use]
pub struct Request {
    op: i32,
    body: Vec<u8>,
}

impl Request {
    pub fn new(op: i32) -> Self {
        let body = Vec::new();
        Self { op, body }
    }

    pub fn int(mut self, number: i32) -> Self {
        self.body.put_i32(number);
        self
    }

    fn long(mut self, number: i64) -> Self {
        self.body.put_i64(number);
        self
    }

    fn flag(mut self, flag: bool) -> Self {
        self.body.push(flag.into());
        self
    }

    pub fn bytes(mut self, bytes: &[u8]) -> Self {
        self.body.put_i32(length(bytes.len()));
        self.body.extend_from_slice(bytes);
        self
    }

    /// Several operations in one request.
    pub fn multi(op: i32, parts: impl IntoIterator<Item = Self>) -> Self {
        let all = parts.into_iter().fold(Self::new(op), |all, part| {
            let mut all = all.int(part.op).flag(false).int(-1);
            all.body.extend(part.body);
            all
        });
        all.int(-1).flag(true).int(-1)
    }

    pub(super) fn multi_read(reads: impl IntoIterator<Item = Self>) -> Self {
        Self::multi(MULTI_READ, reads)
    }

    /// `watch` sets a one-shot watch, which fires at the next change.
    pub fn read(part: NodePart, path: &[u8], watch: bool) -> Self {
        Self::new(part.op()).bytes(path).flag(watch)
    }

    pub fn sync() -> Self {
        Self::new(SYNC).bytes(b"/")
    }

    pub(super) fn add_watch(path: &[u8]) -> Self {
        Self::new(ADD_WATCH).bytes(path).int(PERSISTENT_RECURSIVE)
    }

    pub fn login(user: &Credentials) -> Self {
        let login = [user.name.as_bytes(), b":", user.password.expose()].concat();
        Self::new(AUTH).int(0).bytes(b"digest").bytes(&login)
    }

    pub(super) fn ping() -> Self {
        Self::new(PING)
    }

    pub(super) fn close() -> Self {
        Self::new(CLOSE)
    }

    /// Appends the frame, and returns the xid that the reply will have.
    pub(super) fn encode(&self, xid: i32, out: &mut Vec<u8>) -> i32 {
        let xid = match self.op {
            PING => PING_XID,
            AUTH => AUTH_XID,
            _ => xid,
        };
        out.put_i32(length(8 + self.body.len()));
        out.put_i32(xid);
        out.put_i32(self.op);
        out.extend_from_slice(&self.body);
        xid
    }
}

fn length(bytes: usize) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}

/// Encodes the request for a new session. A server that has not reached `zxid` closes the
/// connection.
pub(super) fn connect(zxid: i64, timeout: Duration) -> Vec<u8> {
    let millis = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    let version = 0;
    let session = 0;
    let password = [0; 16];
    let read_only = false;
    let record = Request::new(0)
        .int(version)
        .long(zxid)
        .int(millis)
        .long(session)
        .bytes(&password)
        .flag(read_only);
    Request::new(0).bytes(&record.body).body
}

/// Decodes the connect response, and returns the session timeout that the server grants.
pub(super) fn connected(mut frame: Bytes) -> Result<Duration, BadResponse> {
    let version = frame.try_get_i32()?;
    let millis = frame.try_get_i32()?;
    match u64::try_from(millis) {
        Ok(millis @ 1..) if version == 0 => Ok(Duration::from_millis(millis)),
        Ok(_) | Err(_) => Err(BadResponse::Malformed),
    }
}

/// Removes the first frame from the buffer, if it is complete.
pub(super) fn frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, BadResponse> {
    let Some(head) = buffer.first_chunk() else {
        return Ok(None);
    };
    let size = usize::try_from(i32::from_be_bytes(*head)).map_err(|_| BadResponse::Malformed)?;
    if size > bytes_max {
        return Err(if bytes_max > HANDSHAKE_BYTES_MAX {
            BadResponse::TooLarge(size)
        } else {
            // The server speaks another protocol, whose first bytes are not a length.
            BadResponse::Malformed
        });
    }
    let end = 4 + size;
    Ok((buffer.len() >= end).then(|| buffer.split_to(end).freeze().slice(4..)))
}

/// The part of a node that is read or watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodePart {
    Data,
    Children,
}

impl NodePart {
    fn op(self) -> i32 {
        match self {
            Self::Data => GET_DATA,
            Self::Children => GET_CHILDREN,
        }
    }
}

/// A pending read, or an event that requires that read.
///
/// Reads of data sort before reads of children, which the mirror relies on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Read {
    pub part: NodePart,
    pub path: Bytes,
}

impl Read {
    pub fn data(path: Bytes) -> Self {
        Self { part: NodePart::Data, path }
    }

    pub fn children(path: Bytes) -> Self {
        Self { part: NodePart::Children, path }
    }
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Znode {
    pub data: Bytes,
    pub czxid: i64,
    pub mzxid: i64,
    /// The zxid that has last created or deleted a child.
    pub pzxid: i64,
    pub ctime: i64,
    pub is_ephemeral: bool,
    pub has_children: bool,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq)]
pub enum ReadOutcome {
    Node(Znode),
    /// The children's names, without the parent's path.
    Children(Vec<Bytes>),
    Missing,
    /// The node exists, but its ACL denies reading.
    Denied,
}

impl ReadOutcome {
    fn failed(code: i32) -> Result<Self, BadResponse> {
        match code {
            NO_NODE => Ok(Self::Missing),
            NO_AUTH => Ok(Self::Denied),
            _ => Err(BadResponse::of(code)),
        }
    }

    fn decode(part: NodePart, body: &mut Bytes) -> Result<Self, BadResponse> {
        if part == NodePart::Children {
            let names = (0..body.try_get_i32()?).map(|_| buffer(body));
            return names.collect::<Result<_, _>>().map(Self::Children);
        }
        let data = buffer(body)?;
        let czxid = body.try_get_i64()?;
        let mzxid = body.try_get_i64()?;
        let ctime = body.try_get_i64()?;
        let _mtime_and_versions = take(body, 20)?;
        let owner = body.try_get_i64()?;
        let _data_length = body.try_get_i32()?;
        let children = body.try_get_i32()?;
        let pzxid = body.try_get_i64()?;
        Ok(Self::Node(Znode {
            data,
            czxid,
            mzxid,
            pzxid,
            ctime,
            is_ephemeral: owner != 0,
            has_children: children > 0,
        }))
    }
}

fn take(body: &mut Bytes, size: usize) -> Result<Bytes, BadResponse> {
    let taken = (size <= body.len()).then(|| body.split_to(size));
    taken.ok_or(BadResponse::Malformed)
}

fn buffer(body: &mut Bytes) -> Result<Bytes, BadResponse> {
    let size = body.try_get_i32()?;
    take(body, usize::try_from(size).unwrap_or(0))
}

pub struct Reply {
    pub(super) xid: i32,
    /// The last transaction that the server has applied.
    pub zxid: i64,
    /// 0 for success.
    pub code: i32,
    body: Bytes,
}

impl Reply {
    pub fn success(self) -> Result<Self, BadResponse> {
        match self.code {
            0 => Ok(self),
            code => Err(BadResponse::of(code)),
        }
    }

    /// Decodes the reply to a single read.
    pub fn outcome(mut self, part: NodePart) -> Result<ReadOutcome, BadResponse> {
        match self.code {
            0 => ReadOutcome::decode(part, &mut self.body),
            code => ReadOutcome::failed(code),
        }
    }

    /// Decodes the reply to a `multiRead`.
    pub(super) fn outcomes(self, reads: &[Read]) -> Result<Vec<ReadOutcome>, BadResponse> {
        let body = &mut self.success()?.body;
        let outcomes = reads.iter().map(|Read { part, .. }| {
            let op = body.try_get_i32()?;
            let done = body.try_get_u8()?;
            let _code = body.try_get_i32()?;
            match (op, done) {
                (FAILED, 0) => ReadOutcome::failed(body.try_get_i32()?),
                (_, 0) if op == part.op() => ReadOutcome::decode(*part, body),
                _ => Err(BadResponse::Malformed),
            }
        });
        outcomes.collect()
    }
}

/// A frame from the server, after the handshake.
pub(super) enum Incoming {
    Reply(Reply),
    Event(Read),
    Pong,
}

impl Incoming {
    pub(super) fn decode(mut body: Bytes) -> Result<Self, BadResponse> {
        let xid = body.try_get_i32()?;
        let zxid = body.try_get_i64()?;
        let code = body.try_get_i32()?;
        match xid {
            PING_XID => Ok(Self::Pong),
            EVENT_XID => {
                let kind = body.try_get_i32()?;
                let _state = body.try_get_i32()?;
                let part = match kind {
                    // Created, deleted, data changed.
                    1..=3 => NodePart::Data,
                    4 => NodePart::Children,
                    _ => return Err(BadResponse::Malformed),
                };
                // A slice would keep the whole receive buffer alive.
                let path = Bytes::copy_from_slice(&buffer(&mut body)?);
                Ok(Self::Event(Read { part, path }))
            }
            _ => Ok(Self::Reply(Reply { xid, zxid, code, body })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(frame: &[u8]) -> Result<Vec<ReadOutcome>, BadResponse> {
        let reads = [Read::data(Bytes::new()), Read::children(Bytes::new())];
        match Incoming::decode(Bytes::copy_from_slice(frame))? {
            Incoming::Reply(reply) => reply.outcomes(&reads),
            Incoming::Event(_) | Incoming::Pong => panic!("not a reply"),
        }
    }

    fn reply(code: i32) -> Vec<u8> {
        let head = Request::new(0).int(1).long(7).int(0);
        let first = head.int(FAILED).flag(false).int(code).int(code);
        let second = first.int(GET_CHILDREN).flag(false).int(0);
        second.int(1).bytes(b"a").body
    }

    #[test]
    fn only_no_node_means_missing() {
        for code in -130..=0 {
            let first = outcomes(&reply(code)).map(|mut all| all.remove(0));
            assert_eq!(first == Ok(ReadOutcome::Missing), code == NO_NODE, "{code}");
        }
    }

    #[test]
    fn a_truncated_reply_is_rejected() {
        let whole = reply(NO_AUTH);
        let expected = vec![ReadOutcome::Denied, ReadOutcome::Children(vec!["a".into()])];
        assert!(outcomes(&whole) == Ok(expected));
        for end in 0..whole.len() {
            assert_eq!(outcomes(&whole[..end]).err(), Some(BadResponse::Malformed));
        }
    }

    #[test]
    fn frames_are_complete_and_bounded() {
        let mut buffer = BytesMut::from(&b"\0\0\0\x02ab\0\0\0\x02c"[..]);
        assert_eq!(frame(&mut buffer, 2), Ok(Some("ab".into())));
        assert_eq!(frame(&mut buffer, 2), Ok(None));
        for other in [&b"HTTP/1.1"[..], b"\xff\xff\xff\xff"] {
            assert_eq!(frame(&mut other.into(), 99), Err(BadResponse::Malformed));
        }
    }
}
