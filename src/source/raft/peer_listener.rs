//! Opens and closes the learner's peer port as the lock changes hands. IO.
//!
//! ```text
//! closed --the standby does not respond--> open: responds only to the queries that all members get
//!   |                                       |
//!   +--lock acquired--> open: a learner <---+   another instance has the lock: closed again
//! ```
//!
//! The primary's members move on to the URL of the active instance because the other instances
//! refuse connections, and a passive instance learns from a closed port that the holder has exited.
//! But a primary is upgraded only if every member reports its version, and a primary that counts
//! this member as a voter needs its acknowledgements. So the port is closed only while another
//! instance has its port open.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_config::RaftSettings;
use etcd_syncer_net::peer::Transport;
use etcd_syncer_net::tls::HttpServer;
use parking_lot::Mutex;
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// A member uses about five at a time.
const CONNECTIONS_MAX: usize = 512;
/// Connections that wait to be accepted.
const BACKLOG: u32 = 1024;
/// How long another process may occupy the address that this process had bound before.
const REBIND_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct PeerListener {
    state: Mutex<State>,
    closed: CancellationToken,
}

enum State {
    /// The address is reserved, and connections are refused.
    Bound(TcpSocket),
    Serving(JoinHandle<()>),
    Closed,
}

impl PeerListener {
    /// Reserves the address. With `retries`, waits while it is in use: the port is unbound between
    /// two attempts to acquire the lock, and `attach` may test it just then.
    pub(super) async fn bind(address: SocketAddr, retries: bool) -> io::Result<Self> {
        let started = Instant::now();
        let socket = loop {
            match bound(address) {
                Err(error)
                    if error.kind() == ErrorKind::AddrInUse
                        && retries
                        && started.elapsed() < REBIND_TIMEOUT =>
                {
                    sleep(REBIND_TIMEOUT / 50).await;
                }
                done => break done?,
            }
        };
        Ok(Self { state: Mutex::new(State::Bound(socket)), closed: CancellationToken::new() })
    }

    /// Starts accepting connections for `transport`, unless the port is already open.
    ///
    /// # Errors
    /// If another process listens on the address by now. The port then remains closed.
    pub(super) fn open(&self, peers: &RaftSettings, transport: &Transport) -> io::Result<()> {
        let mut state = self.state.lock();
        let serving = match std::mem::replace(&mut *state, State::Closed) {
            State::Closed => return Err(ErrorKind::AddrInUse.into()),
            State::Serving(serving) => serving,
            State::Bound(socket) => {
                let listener = socket.listen(BACKLOG)?;
                let tls = peers.tls.clone().filter(|_| peers.listens_with_tls);
                let port = HttpServer::new("--listen-peer-url", listener, tls, CONNECTIONS_MAX);
                let transport = transport.clone();
                let closed = self.closed.clone();
                tokio::spawn(async move { transport.run(Arc::new(port), closed).await })
            }
        };
        *state = State::Serving(serving);
        Ok(())
    }

    /// Closes the port without waiting.
    pub(super) fn close_now(&self) {
        self.closed.cancel();
    }

    /// Closes the port, and waits until the last responses are sent.
    pub(super) async fn close(&self) {
        self.close_now();
        let state = std::mem::replace(&mut *self.state.lock(), State::Closed);
        if let State::Serving(serving) = state
            && serving.await.is_err()
        {
            tracing::warn!("the raft transport panicked");
        }
    }
}

fn bound(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
