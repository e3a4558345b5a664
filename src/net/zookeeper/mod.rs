//! A read-only ZooKeeper client with multiple servers, TLS, `digest` login and chroot. This file
//! manages sessions; `connection` owns the socket, and `codec` is the wire format. IO.
//!
//! Existing crates hide two things that replication depends on: the zxid of each reply, and the
//! loss of a connection, after which no watch reports the missed changes. Sessions are never
//! resumed, because this client owns no ephemeral nodes.

pub mod codec;
mod connection;
pub mod path;

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::exit::{Cause, Fatal};
use tokio::time::timeout;

pub use connection::{Connection, Disconnect};

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::secret::Credentials;
use etcd_syncer_base::text::{Message, join_failures, message};

use crate::tls::{Target, Tls};
use codec::{MARSHALLING_ERROR, NodePart, Read, ReadOutcome, Request, UNIMPLEMENTED};

/// The cluster id used in checkpoints, as ZooKeeper has none: "zk" in ASCII.
pub const CLUSTER: ClusterId = ClusterId(0x7a6b);

/// Maximum reads per `multiRead` request. The server keeps several copies of a reply in memory
/// while building it.
const MULTI_READ_MAX: usize = 8;
/// Servers before 3.4.6 never respond to an unknown request type.
const ADD_WATCH_TIMEOUT: Duration = Duration::from_secs(4);

/// The connection settings for an ensemble.
#[derive(Clone, Debug)]
pub struct Ensemble {
    pub servers: Vec<Target>,
    /// The node that is treated as `/`; empty without a chroot.
    pub chroot: Bytes,
    pub tls: Option<Tls>,
    pub login: Option<Credentials>,
    /// A larger response closes the connection before it is read.
    pub frame_bytes_max: usize,
}

/// How a server reports changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Watches {
    /// 3.6 and later: one watch for a whole tree. These servers also have `multiRead`.
    #[default]
    Recursive,
    /// 3.4, 3.5, and servers with `WatchManagerOptimized`: each read sets a watch that fires once.
    OneShot,
}

/// A session that watches a set of subtrees. Its paths are relative to the chroot.
pub struct ZooKeeperSession {
    connection: Connection,
    chroot: Bytes,
    /// The server's address, followed by the chroot.
    pub server: String,
    pub watches: Watches,
    /// The highest zxid seen in a reply.
    pub zxid: i64,
}

impl Ensemble {
    pub fn has_credentials(&self) -> bool {
        self.login.is_some() || self.tls.as_ref().is_some_and(Tls::has_certificate)
    }

    /// The same servers, for a client without a login and without a certificate.
    pub fn without_credentials(&self) -> Result<Self, Fatal> {
        let tls = self.tls.as_ref().map(Tls::without_certificate).transpose();
        let tls = tls.map_err(|error| Fatal::new(Cause::Failed, error))?;
        Ok(Self { tls, login: None, ..self.clone() })
    }

    /// Tries each server once, in random order. The error lists every server's failure.
    pub async fn connect(&self, roots: &[Bytes], zxid: i64) -> Result<ZooKeeperSession, Message> {
        let mut servers: Vec<&Target> = self.servers.iter().collect();
        fastrand::shuffle(&mut servers);
        let mut reasons = Vec::new();
        for server in servers {
            match self.watch(server, roots, zxid).await {
                Ok(session) => return Ok(session),
                Err(reason) => reasons.push(message![server.authority(), ": ", reason]),
            }
        }
        reasons.sort_by_key(ToString::to_string);
        Err(message!["cannot connect to ZooKeeper: ", join_failures(reasons)])
    }

    async fn log_in(&self, server: &Target, zxid: i64) -> Result<Connection, Disconnect> {
        let mut connection =
            Connection::open(server, self.tls.as_ref(), zxid, self.frame_bytes_max).await?;
        if let Some(user) = &self.login {
            connection.call(Request::login(user)).await?.success()?;
        }
        Ok(connection)
    }

    async fn watch(
        &self,
        server: &Target,
        roots: &[Bytes],
        zxid: i64,
    ) -> Result<ZooKeeperSession, Disconnect> {
        let mut session = ZooKeeperSession {
            connection: self.log_in(server, zxid).await?,
            chroot: self.chroot.clone(),
            server: server.authority().to_owned() + &String::from_utf8_lossy(&self.chroot),
            watches: Watches::Recursive,
            zxid: 0,
        };
        for root in roots {
            let request = Request::add_watch(&path::absolute(&self.chroot, root));
            let reply = timeout(ADD_WATCH_TIMEOUT, session.connection.call(request))
                .await
                .ok()
                .transpose()?;
            let Some(reply) =
                reply.filter(|reply| ![UNIMPLEMENTED, MARSHALLING_ERROR].contains(&reply.code))
            else {
                // A server may close the connection after an unknown request type.
                session.connection = self.log_in(server, zxid).await?;
                session.watches = Watches::OneShot;
                break;
            };
            reply.success()?;
        }
        session.sync().await?;
        Ok(session)
    }
}

impl ZooKeeperSession {
    /// Waits until the server has caught up with its leader, and has sent all events up to that
    /// point.
    pub async fn sync(&mut self) -> Result<(), Disconnect> {
        let reply = self.connection.call(Request::sync()).await?.success()?;
        self.zxid = self.zxid.max(reply.zxid);
        Ok(())
    }

    /// Returns one outcome for each read, in order.
    pub async fn read(&mut self, reads: &[Read]) -> Result<Vec<ReadOutcome>, Disconnect> {
        if reads.is_empty() {
            return Ok(Vec::new());
        }
        let is_one_shot = self.watches == Watches::OneShot;
        // A recursive watch omits the nodes that the session may not read. The watch of their
        // parent's children still fires.
        let sets_watch = |read: &Read| is_one_shot || read.part == NodePart::Children;
        let request = |read: &Read| {
            Request::read(read.part, &path::absolute(&self.chroot, &read.path), sets_watch(read))
        };
        // A multi-read sets no watches.
        let runs = reads.chunk_by(|left, right| !sets_watch(left) && !sets_watch(right));
        let chunks = runs.flat_map(|run| run.chunks(MULTI_READ_MAX));
        let requests = chunks.clone().map(|chunk| match chunk {
            [read] => request(read),
            _ => Request::multi_read(chunk.iter().map(request)),
        });
        let replies = self.connection.call_all(&requests.collect::<Vec<_>>()).await?;
        let mut outcomes = Vec::with_capacity(reads.len());
        for (reply, chunk) in replies.into_iter().zip(chunks) {
            self.zxid = self.zxid.max(reply.zxid);
            match chunk {
                [read] => outcomes.push(reply.outcome(read.part)?),
                _ => outcomes.extend(reply.outcomes(chunk)?),
            }
        }
        Ok(outcomes)
    }

    /// Drains the collected events, as the reads that they require.
    pub fn take_events(&mut self) -> Vec<Read> {
        let events = self.connection.take_events().into_iter();
        let relative = |event: Read| {
            Some(Read { part: event.part, path: path::relative(&self.chroot, &event.path)? })
        };
        events.filter_map(relative).collect()
    }

    /// Waits until there is an event. Cancel safe.
    pub async fn changed(&mut self) -> Result<(), Disconnect> {
        self.connection.changed().await
    }
}

impl From<Disconnect> for Fatal {
    fn from(reason: Disconnect) -> Self {
        Self::new(Cause::CannotTell, message!["cannot read ZooKeeper: ", reason])
    }
}
