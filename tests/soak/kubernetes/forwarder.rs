//! A TCP proxy that gives the API server one stable etcd address, and that a test redirects to the
//! standby.

use anyhow::Result;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(super) struct Forwarder {
    address: String,
    target: watch::Sender<String>,
}

impl Forwarder {
    pub(super) async fn to(target: String) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let (target, mut current) = watch::channel(target);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let target = current.borrow_and_update().clone();
                let mut moved = current.clone();
                tokio::spawn(async move {
                    tokio::select! {
                        _ = moved.changed() => {}
                        () = forward(client, &target) => {}
                    }
                });
            }
        });
        Ok(Self { address, target })
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Closes all connections, and sends new ones to `target`.
    pub(super) fn redirect_to(&self, target: String) {
        self.target.send_replace(target);
    }
}

/// If the target is unreachable or disconnects, the client's connection is closed.
async fn forward(mut client: TcpStream, target: &str) {
    if let Ok(mut server) = TcpStream::connect(target).await {
        copy_bidirectional(&mut client, &mut server).await.ok();
    }
}
