//! Reads request bodies for the peer port's routes, with limits on the size and duration of each
//! body and on the memory of all bodies together. IO.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyError {
    TooLong,
    /// The total for all bodies would exceed the memory limit.
    NoRoom,
    Broken,
    TimedOut,
}

/// Timeout for each chunk of a body; the same as etcd's read timeout.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Received bytes, which count against the shared memory limit until this is dropped.
pub(super) struct BodyBuffer<'a> {
    pub(super) bytes: BytesMut,
    memory: &'a Semaphore,
    permits: Option<SemaphorePermit<'a>>,
}

impl<'a> BodyBuffer<'a> {
    pub(super) fn new(memory: &'a Semaphore) -> Self {
        Self { bytes: BytesMut::new(), memory, permits: None }
    }

    fn push(&mut self, chunk: &[u8]) -> Result<(), BodyError> {
        let count = u32::try_from(chunk.len()).map_err(|_| BodyError::NoRoom)?;
        let permit = self.memory.try_acquire_many(count).map_err(|_| BodyError::NoRoom)?;
        match &mut self.permits {
            Some(permits) => permits.merge(permit),
            None => self.permits = Some(permit),
        }
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    /// Reads `length` bytes. Any that arrive beyond them stay in the buffer.
    pub(super) async fn read(&mut self, body: &mut Incoming, length: usize) -> Option<Bytes> {
        while self.bytes.len() < length {
            let chunk = next_chunk(body, CHUNK_TIMEOUT).await.ok()??;
            self.push(&chunk).ok()?;
        }
        Some(self.bytes.split_to(length).freeze())
    }

    pub(super) async fn read_to_end(
        &mut self,
        mut body: Incoming,
        limit_bytes: usize,
    ) -> Result<Bytes, BodyError> {
        // The size hint is `Content-Length`, if the request has one.
        if body.size_hint().lower() > limit_bytes as u64 {
            return Err(BodyError::TooLong);
        }
        let read = async {
            while let Some(chunk) = next_chunk(&mut body, CHUNK_TIMEOUT).await? {
                if self.bytes.len().saturating_add(chunk.len()) > limit_bytes {
                    return Err(BodyError::TooLong);
                }
                self.push(&chunk)?;
            }
            Ok(self.bytes.split().freeze())
        };
        let read = timeout(BODY_TIMEOUT, read).await;
        read.unwrap_or(Err(BodyError::TimedOut))
    }
}

pub(super) async fn next_chunk(
    body: &mut Incoming,
    wait: Duration,
) -> Result<Option<Bytes>, BodyError> {
    let timed_out = |_| BodyError::TimedOut;
    while let Some(frame) = timeout(wait, body.frame()).await.map_err(timed_out)? {
        if let Ok(chunk) = frame.map_err(|_| BodyError::Broken)?.into_data() {
            return Ok(Some(chunk));
        }
    }
    Ok(None)
}
