//! The tests' TCP proxy. It can close its connections, or switch to another server as a DNS name
//! would. A test that needs other faults supplies the function that forwards a connection.

use std::sync::Arc;

use anyhow::Result;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// A port on the loopback address in front of a target, which is a URL or a `host:port`. Dropping
/// the proxy closes the port and all connections.
pub struct TcpProxy {
    pub address: String,
    /// Has the scheme of the first target, or `http`.
    pub url: String,
    /// The address for new connections. A notification closes the existing ones.
    target: watch::Sender<Option<String>>,
    _task: AbortOnDropHandle<()>,
}

impl TcpProxy {
    pub async fn to(target: &str) -> Result<Self> {
        Self::with(target, async |mut client, mut server| {
            Ok(copy_bidirectional(&mut client, &mut server).await.map(drop)?)
        })
        .await
    }

    /// Calls `forward` with each client's connection and a new connection to the target.
    pub async fn with<F>(
        target: &str,
        forward: impl Fn(TcpStream, TcpStream) -> F + Send + Sync + 'static,
    ) -> Result<Self>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let scheme = target.split_once("://").map_or("http", |(scheme, _)| scheme);
        let url = format!("{scheme}://{address}");
        let (target, current) = watch::channel(Some(address_of(target)));
        let forward = Arc::new(forward);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.expect("accept a connection");
                connections.spawn(serve(client, current.clone(), Arc::clone(&forward)));
                // Ignore the results: both peers notice when a failed connection closes.
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Self { address, url, target, _task: AbortOnDropHandle::new(task) })
    }

    /// Closes all connections.
    pub fn cut(&self) {
        self.target.send_modify(|_| ());
    }

    /// Closes all connections, and every new one until the proxy is redirected.
    pub fn refuse(&self) {
        self.target.send_replace(None);
    }

    /// Closes all connections, and sends new ones to `target`.
    pub fn redirect_to(&self, target: &str) {
        self.target.send_replace(Some(address_of(target)));
    }

    /// Sends new connections to `target`, and leaves the existing ones open.
    pub fn redirect_new_connections(&self, target: &str) {
        self.target.send_if_modified(|current| {
            *current = Some(address_of(target));
            false
        });
    }
}

fn address_of(target: &str) -> String {
    target.split_once("://").map_or(target, |(_, address)| address).to_owned()
}

async fn serve<F: Future<Output = Result<()>>>(
    client: TcpStream,
    mut target: watch::Receiver<Option<String>>,
    forward: Arc<impl Fn(TcpStream, TcpStream) -> F>,
) -> Result<()> {
    let Some(address) = target.borrow_and_update().clone() else {
        return Ok(());
    };
    let server = TcpStream::connect(address).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::select! {
        forwarded = forward(client, server) => forwarded,
        changed = target.changed() => Ok(changed?),
    }
}
