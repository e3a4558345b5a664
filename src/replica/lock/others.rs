//! The other replicas, as far as their peer ports tell: only the one with the lock has it open. IO.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::state::Seen;
use crate::tls::Target;

/// Longest time for a connection.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(200);
/// Time between two looks at replicas that cannot be reached.
const RETRY_EVERY: Duration = Duration::from_secs(5);
/// Two replicas that see the end of a third one do not reach for its lock at the same moment.
const JITTER_MS: u64 = 200;

#[derive(Debug, Default)]
pub(super) struct Others {
    /// To the one that listens, and since when. The system closes it when that process ends,
    /// however it does.
    open: Option<(TcpStream, Instant)>,
    /// Some could not be reached: not to be tried before.
    retry_at: Option<Instant>,
    count: usize,
}

impl Others {
    /// Looks at the replicas with these advertised URLs.
    pub(super) async fn look(&mut self, urls: &[String]) -> Seen {
        self.count = urls.len();
        if self.open.is_some() {
            return Seen::Listening;
        }
        if self.retry_at.is_some_and(|at| Instant::now() < at) {
            return Seen::Unknown;
        }
        self.retry_at = None;
        let mut seen = Seen::Closed;
        for connected in join_all(urls.iter().map(|url| connect(url))).await {
            match connected {
                Ok(open) => self.open = Some((open, Instant::now())),
                Err(Seen::Closed) => {}
                Err(_) => seen = Seen::Unknown,
            }
        }
        if self.open.is_some() {
            return Seen::Listening;
        }
        if seen == Seen::Unknown {
            self.retry_at = Some(Instant::now() + RETRY_EVERY);
        }
        seen
    }

    /// Waits for so long, or until the one that listens closes the connection. It does so after
    /// some seconds, too, or at once if it has too many.
    pub(super) async fn wait(&mut self, time: Duration) {
        let Some((open, since)) = &mut self.open else {
            return sleep(time).await;
        };
        if timeout(time, open.read_u8()).await.is_ok() {
            sleep_until(*since + time).await;
            self.open = None;
            if self.count > 1 {
                sleep(Duration::from_millis(fastrand::u64(..JITTER_MS))).await;
            }
        }
    }
}

async fn connect(url: &str) -> Result<TcpStream, Seen> {
    let target = Target::parse(url).map_err(|_| Seen::Unknown)?;
    let connecting = TcpStream::connect((target.host.as_str(), target.port));
    match timeout(CONNECT_TIME_MAX, connecting).await {
        Ok(Ok(open)) => Ok(open),
        // The host is there, and refuses the connection.
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
            Err(Seen::Closed)
        }
        Ok(Err(_)) | Err(_) => Err(Seen::Unknown),
    }
}
