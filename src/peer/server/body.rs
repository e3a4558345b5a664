//! Reads request bodies with limits on size, time and the memory of all of them together. IO.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::{Instant, timeout, timeout_at};

use crate::peer::memory::{Memory, Room};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyError {
    TooLong,
    /// All bodies together would exceed their limit.
    NoRoom,
    Broken,
    TimedOut,
}

/// Longest wait for the next piece; members wait as long.
pub(super) const PIECE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const WHOLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A body, which takes its room until it is dropped.
#[derive(Debug)]
pub(super) struct Whole<'a> {
    pub(super) bytes: Bytes,
    _room: Room<'a>,
}

pub(super) async fn next_piece(
    body: &mut Incoming,
    wait: Duration,
) -> Result<Option<Bytes>, BodyError> {
    loop {
        let frame = timeout(wait, body.frame())
            .await
            .map_err(|_| BodyError::TimedOut)?;
        match frame {
            None => return Ok(None),
            Some(Err(_)) => return Err(BodyError::Broken),
            Some(Ok(frame)) => {
                if let Ok(piece) = frame.into_data() {
                    return Ok(Some(piece));
                }
            }
        }
    }
}

/// Reads a whole body of at most `limit_bytes`; memory grows as bytes arrive.
pub(super) async fn read_whole(
    memory: &Memory,
    mut body: Incoming,
    limit_bytes: usize,
) -> Result<Whole<'_>, BodyError> {
    let deadline = Instant::now() + WHOLE_TIMEOUT;
    let mut room = memory.room();
    let mut bytes = BytesMut::new();
    let read = async {
        while let Some(piece) = next_piece(&mut body, PIECE_TIMEOUT).await? {
            if bytes.len().saturating_add(piece.len()) > limit_bytes {
                return Err(BodyError::TooLong);
            }
            if !room.grow(piece.len()) {
                return Err(BodyError::NoRoom);
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(())
    };
    timeout_at(deadline, read)
        .await
        .map_err(|_| BodyError::TimedOut)??;
    Ok(Whole {
        bytes: bytes.freeze(),
        _room: room,
    })
}
