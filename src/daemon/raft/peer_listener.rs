//! The peer port, bound for a whole turn of a replica. IO.
//!
//! ```text
//! closed --the standby does not answer--> open: answers the queries all members get, no more
//!   |                                       |
//!   +--the lock is ours--> open: a learner <+   another replica has the lock: closed again
//! ```
//!
//! Members of the primary go on to the URL of the replica with the lock because the others refuse
//! connections, and a replica that waits sees by it that the holder has ended. But a primary is
//! upgraded only if each member says which release it runs, and one that counts this member as a
//! voter needs its acknowledgements. So the port is closed only while another replica has it open.

use std::io;
use std::sync::Arc;

use tokio::net::TcpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, Peers};
use crate::peer::{self, Inbound, Transport};
use crate::tls::Port;

/// A member has some five at a time.
const CONNECTIONS_MAX: usize = 512;
/// Connections that wait to be accepted.
const BACKLOG: u32 = 1024;

#[derive(Debug)]
pub(super) struct Door {
    pub(super) transport: Transport,
    /// None once it is open.
    socket: Option<TcpSocket>,
    serving: Option<JoinHandle<()>>,
    closed: CancellationToken,
}

impl Door {
    /// A closed door, and the receiving end of its traffic.
    pub(super) fn new(
        config: &Config,
        peers: &Peers,
        socket: TcpSocket,
    ) -> (Self, mpsc::Receiver<Inbound>) {
        let (transport, inbox) = Transport::new(peer::TransportConfig {
            tls: peers.tls.clone(),
            spool: Some(config.data_dir.join("spool")),
            snapshot_bytes_max: config.snapshot_bytes_max,
            ..peer::TransportConfig::default()
        });
        let door = Self {
            transport,
            socket: Some(socket),
            serving: None,
            closed: CancellationToken::new(),
        };
        (door, inbox)
    }

    /// Accepts connections, if it does not yet.
    ///
    /// # Errors
    /// If the address is another's by now. Then it stays closed.
    pub(super) fn open(&mut self, peers: &Peers) -> io::Result<()> {
        let Some(socket) = self.socket.take() else {
            return match self.serving {
                Some(_) => Ok(()),
                None => Err(io::ErrorKind::AddrInUse.into()),
            };
        };
        let listener = socket.listen(BACKLOG)?;
        let tls = peers.tls.clone().filter(|_| peers.listens_with_tls);
        let port = Port::new("--listen-peer-url", listener, tls, CONNECTIONS_MAX);
        let (transport, closed) = (self.transport.clone(), self.closed.clone());
        let serving = async move { transport.run(Arc::new(port), closed).await };
        self.serving = Some(tokio::spawn(serving));
        Ok(())
    }

    /// Closes it, without waiting.
    pub(super) fn shut(&self) {
        self.closed.cancel();
    }

    /// Closes it, and waits until the last answers have left.
    pub(super) async fn close(self) {
        self.shut();
        if let Some(serving) = self.serving
            && serving.await.is_err()
        {
            tracing::warn!("the transport ended in a panic");
        }
    }
}
