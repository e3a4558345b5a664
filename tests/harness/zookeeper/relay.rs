//! A TCP proxy for ZooKeeper tests. It can drop its connections, or switch to another server as a
//! DNS name would.

use anyhow::Result;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Dropping the relay closes its port and its connections.
pub struct Relay {
    pub address: String,
    target: watch::Sender<Option<String>>,
}

impl Relay {
    pub async fn to(server: &str) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let (target, mut current) = watch::channel(Some(server.to_owned()));
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    Ok((client, _)) = listener.accept() => drop(tokio::spawn(carry(client, current.clone()))),
                    changed = current.changed() => if changed.is_err() { return },
                }
            }
        });
        Ok(Self { address, target })
    }

    /// Closes all connections. New connections go to `server`, or are closed if it is `None`.
    pub fn redirect_to(&self, server: Option<&str>) {
        self.target.send_replace(server.map(str::to_owned));
    }

    pub fn cut(&self) {
        self.target.send_modify(|_| ());
    }
}

/// An error closes the connection for both peers.
async fn carry(mut client: TcpStream, mut target: watch::Receiver<Option<String>>) -> Result<()> {
    let Some(address) = target.borrow_and_update().clone() else {
        return Ok(());
    };
    let mut server = TcpStream::connect(address).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::select! {
        copied = tokio::io::copy_bidirectional(&mut client, &mut server) => Ok(copied.map(drop)?),
        changed = target.changed() => Ok(changed?),
    }
}
