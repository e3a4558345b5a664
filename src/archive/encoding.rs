//! Gives bases and segments the form in which they are stored, and their names: an LZ4 frame, which
//! an encrypted archive has inside an age file. Pure.
//!
//! age authenticates the content of a file, but not its name. A skippable frame, which `lz4 -d`
//! ignores, therefore repeats the name inside the encryption.

use std::io::{self, Read, Write};
use std::sync::Arc;

use age::stream::StreamReader;
use bytes::Bytes;
use futures_util::{AsyncBufRead, AsyncReadExt as _};
use lz4_flex::frame::FrameEncoder;
use xxhash_rust::xxh3::Xxh3;

use super::encryption::{Key, KeyId};
use super::object::{Content, Object, Segment, Stored, Timeline};

const SKIPPABLE_FRAME: u32 = 0x184d_2a50;

/// The default does not encrypt.
#[derive(Clone, Default)]
pub(super) struct Encoder {
    pub(super) key: Option<Arc<Key>>,
}

/// A segment in the form in which it is uploaded.
#[derive(Clone)]
pub(super) struct StoredSegment {
    pub(super) segment: Object<Segment>,
    pub(super) content: Bytes,
}

impl Encoder {
    pub(super) fn key_id(&self) -> Option<KeyId> {
        self.key.as_ref().map(|key| key.id)
    }

    pub(super) fn encode_segment(
        &self,
        timeline: Timeline,
        content: Segment,
        frames: &[u8],
    ) -> io::Result<StoredSegment> {
        let mut stored = Vec::new();
        let segment = self.encode(timeline, content, frames, &mut stored)?;
        Ok(StoredSegment { segment, content: stored.into() })
    }

    pub(super) fn encode<C: Content>(
        &self,
        timeline: Timeline,
        content: C,
        input: impl Read,
        output: impl Write,
    ) -> io::Result<Object<C>> {
        let mut output = Measuring { output, hash: Box::default(), bytes: 0 };
        if let Some(key) = &self.key {
            let mut encrypting = key.encrypt(&mut output)?;
            encrypting.write_all(&name_frame(timeline, content)?)?;
            compress(input, &mut encrypting)?;
            encrypting.finish()?;
        } else {
            compress(input, &mut output)?;
        }
        let stored = Stored { hash: output.hash.digest(), bytes: output.bytes, key: self.key_id() };
        Ok(Object::new(timeline, content, stored))
    }
}

/// Yields the LZ4 frame of an encrypted object. An error of `input` is returned as it is.
pub(super) async fn decrypt<C: Content, R: AsyncBufRead + Unpin>(
    object: &Object<C>,
    key: &Key,
    input: R,
) -> io::Result<StreamReader<R>> {
    let mut decrypted = key.decrypt(input).await?;
    let expected = name_frame(object.timeline, object.content)?;
    let mut found = vec![0; expected.len()];
    decrypted.read_exact(&mut found).await?;
    if found == expected {
        Ok(decrypted)
    } else {
        Err(io::Error::other("it was written under another name"))
    }
}

/// Omits the directory, so that a long-term copy has the same bytes as its base.
fn name_frame<C: Content>(timeline: Timeline, content: C) -> io::Result<Vec<u8>> {
    let name = format!("{timeline}/{}{}", content.fields(), C::EXTENSION);
    let length = u32::try_from(name.len()).map_err(io::Error::other)?;
    let header = [SKIPPABLE_FRAME, length].map(u32::to_le_bytes);
    Ok([header.as_flattened(), name.as_bytes()].concat())
}

fn compress(mut input: impl Read, output: impl Write) -> io::Result<()> {
    let mut encoder = FrameEncoder::new(output);
    io::copy(&mut input, &mut encoder)?;
    encoder.finish()?;
    Ok(())
}

/// Hashes and counts the stored bytes.
struct Measuring<W> {
    output: W,
    hash: Box<Xxh3>,
    bytes: u64,
}

impl<W: Write> Write for Measuring<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.output.write(bytes)?;
        self.hash.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
