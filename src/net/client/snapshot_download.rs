//! Downloads a member's database, like `etcdctl snapshot save`, and aborts the transfer if it
//! blocks the member.
//!
//! A member sends a snapshot from one read transaction. A defragmentation waits for that
//! transaction, and blocks all of the member's reads and writes meanwhile. The download therefore
//! probes the member with reads, and is aborted when they stall.
//!
//! # Source
//! etcd `server/storage/backend/backend.go`: `Snapshot`, `defrag`.

use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use etcd_client::{GetOptions, SnapshotStreaming};
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, ToMessage, message};
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::{Cluster, Failure};

/// Timeout for each chunk of a snapshot. The first chunk arrives only after the member's backend
/// has committed.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_EVERY: Duration = Duration::from_millis(500);
const STALLED_AFTER: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the snapshot transfer was cancelled: the member served no reads for {STALLED_AFTER:?}, so \
     the transfer may have been blocking a defragmentation"
)]
pub struct Stalled;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum SnapshotError {
    /// A retry would be rejected too.
    Refused(Message),
    TooLarge(u64),
    #[error(transparent)]
    Stalled(#[from] Stalled),
    #[error(transparent)]
    File(#[from] std::io::Error),
    Failed(Message),
}

impl ToMessage for SnapshotError {
    fn to_message(&self) -> Message {
        match self {
            Self::Refused(why) => why.clone(),
            Self::TooLarge(bytes) => message![
                "the database is larger than {bytes} bytes",
                hint = "if the primary's database is really that large, raise --snapshot-bytes-max"
            ],
            Self::Stalled(error) => Message::plain(error),
            Self::File(error) => error.to_message(),
            Self::Failed(why) => why.clone(),
        }
    }
}

impl From<Failure> for SnapshotError {
    fn from(failure: Failure) -> Self {
        let reason = failure.detail();
        if failure.is_permission_denied() || matches!(failure, Failure::Refused(_)) {
            Self::Refused(reason)
        } else {
            Self::Failed(reason)
        }
    }
}

impl Cluster {
    /// Saves a snapshot of the database to `file`, and returns its size in bytes.
    ///
    /// # Errors
    /// [`Fatal`]. The file may contain part of the snapshot.
    pub async fn save(&self, file: File) -> Result<u64, Fatal> {
        let saved = self.download(file, u64::MAX).await;
        saved.map_err(|error| self.not_saved(&error))
    }

    /// The error for a caller that gives up after a failed `download`.
    pub fn not_saved(&self, error: &SnapshotError) -> Fatal {
        let name = self.role().name;
        fatal![Cause::Failed, "cannot save a snapshot of the {name}: ", error]
    }

    /// Like `save`, with a size limit and an error that the caller can match on.
    pub fn download(
        &self,
        file: File,
        bytes_max: u64,
    ) -> BoxFuture<'_, Result<u64, SnapshotError>> {
        Box::pin(async move {
            let opened = self.call_with_retry(|to| async move {
                to.client.maintenance_client().snapshot().await
            });
            let parts = opened.await?;
            let stalled = async {
                loop {
                    sleep(PROBE_EVERY).await;
                    if let Err(stalled) = self.probe().await {
                        return stalled;
                    }
                }
            };
            tokio::select! {
                received = receive(parts, file, bytes_max) => received,
                stalled = stalled => Err(stalled.into()),
            }
        })
    }

    /// Checks that the member at the current endpoint serves reads, with a serializable read, which
    /// needs no quorum. Returns the member's id, or None if the read fails before the timeout,
    /// since the member is not blocked then.
    ///
    /// Each probe opens a new connection, so that the response does not queue behind a snapshot,
    /// and so that probes through a load balancer reach each member in turn.
    pub fn probe(&self) -> BoxFuture<'_, Result<Option<MemberId>, Stalled>> {
        Box::pin(async move {
            let member = self.member(self.endpoint());
            let reading = async {
                let connection = member.connection().await?;
                // Use a random key: grpc-proxy would serve a repeated key from its cache.
                let key = format!("-{:x}", fastrand::u64(..));
                let options = GetOptions::new().with_serializable().with_count_only();
                let read = connection.client.kv_client().get(key, Some(options)).await;
                read.map_err(|error| Failure::of(&error))
            };
            let read = timeout(STALLED_AFTER, reading).await;
            match read.map_err(|_| Stalled)? {
                Ok(response) => Ok(response.header().map(|header| MemberId(header.member_id()))),
                Err(failure) => {
                    tracing::debug!(reason = failure.reason(), "cannot probe a member");
                    Ok(None)
                }
            }
        })
    }
}

async fn receive(
    mut parts: SnapshotStreaming,
    mut file: File,
    bytes_max: u64,
) -> Result<u64, SnapshotError> {
    let mut bytes = 0;
    loop {
        let part = timeout(CHUNK_TIMEOUT, parts.message()).await;
        let part =
            part.map_err(|_| Failure::Unknown(message!["nothing within {CHUNK_TIMEOUT:?}"]))?;
        let Some(part) = part.map_err(|error| Failure::of(&error))? else {
            break;
        };
        bytes += part.blob().len() as u64;
        if bytes.saturating_add(part.remaining_bytes()) > bytes_max {
            return Err(SnapshotError::TooLarge(bytes_max));
        }
        // Write synchronously, so that no write is pending when a failed download's file is reused.
        file.write_all(part.blob())?;
    }
    Ok(bytes)
}
