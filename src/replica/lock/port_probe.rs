//! Probes the other instances' peer ports while waiting for the lock. Only the holder listens, so a
//! port that closes shows that the holder has exited.

use std::time::Duration;

use etcd_syncer_net::tls::Target;
use futures_util::future::join_all;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::expiry_and_takeover::PortState;

const CONNECT_TIME_MAX: Duration = Duration::from_millis(200);
/// Interval between probes while some instance is unreachable.
const RETRY_EVERY: Duration = Duration::from_secs(5);
/// Keeps two instances that see a third one exit from taking its lock at the same moment.
const JITTER_MS: u64 = 200;

#[derive(Debug, Default)]
pub(super) struct PortProbe {
    /// A connection to the listening instance, and when it was opened. The operating system closes
    /// it however that process exits.
    open: Option<OpenConnection>,
    /// The earliest time for the next probe, after some instance was unreachable.
    retry_at: Option<Instant>,
    count: usize,
}

#[derive(Debug)]
struct OpenConnection {
    stream: TcpStream,
    since: Instant,
}

impl PortProbe {
    /// Probes the instances with these advertised peer URLs.
    pub(super) async fn probe(&mut self, urls: &[String]) -> PortState {
        self.count = urls.len();
        if self.open.is_some() {
            return PortState::Listening;
        }
        if self.retry_at.is_some_and(|at| Instant::now() < at) {
            return PortState::Unknown;
        }
        self.retry_at = None;
        let mut seen = PortState::Closed;
        for connected in join_all(urls.iter().map(|url| connect(url))).await {
            match connected {
                Ok(stream) => {
                    let since = Instant::now();
                    self.open = Some(OpenConnection { stream, since });
                }
                Err(PortState::Closed) => {}
                Err(_) => seen = PortState::Unknown,
            }
        }
        if self.open.is_some() {
            return PortState::Listening;
        }
        if seen == PortState::Unknown {
            self.retry_at = Some(Instant::now() + RETRY_EVERY);
        }
        seen
    }

    /// Waits for `time`, or until the listening instance closes the connection. A live instance
    /// also closes it after some seconds, or immediately if it has too many connections.
    pub(super) async fn wait(&mut self, time: Duration) {
        let Some(OpenConnection { stream, since }) = &mut self.open else {
            return sleep(time).await;
        };
        if timeout(time, stream.read_u8()).await.is_ok() {
            sleep_until(*since + time).await;
            self.open = None;
            if self.count > 1 {
                sleep(Duration::from_millis(fastrand::u64(..JITTER_MS))).await;
            }
        }
    }
}

async fn connect(url: &str) -> Result<TcpStream, PortState> {
    let target = Target::parse(url).map_err(|_| PortState::Unknown)?;
    let connecting = TcpStream::connect((target.host.as_str(), target.port));
    match timeout(CONNECT_TIME_MAX, connecting).await {
        Ok(Ok(open)) => Ok(open),
        // The host is up, and nothing listens on the port.
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
            Err(PortState::Closed)
        }
        Ok(Err(_)) | Err(_) => Err(PortState::Unknown),
    }
}
