//! Downloads and decodes segments ahead of their use. IO.

use std::future::ready;
use std::sync::Arc;

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;
use etcd_syncer_model::pipeline::entry::{self, Entry};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::task::AbortOnDropHandle;

use super::sources::{Source, Wanted};
use crate::read_error::ReadError;
use crate::segment;
use crate::store::Store;

/// Most segments are small, so the store's latency limits a restore unless many are in flight.
const DOWNLOADS_MAX: usize = 96;
const DOWNLOAD_BYTES_MAX: u32 = 48 << 20;

struct Downloaded {
    source: Source,
    content: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

pub(super) struct Decoded {
    pub(super) source: Source,
    pub(super) arrivals: Vec<Arrival>,
}

/// A record, with its entries moved out and decoded.
pub(super) struct Arrival {
    pub(super) record: Record,
    /// The index at which the log ends with this record.
    pub(super) last: u64,
    pub(super) entries: Vec<(Option<Fingerprint>, Result<Entry, Message>)>,
}

pub(super) fn read(
    store: &Store,
    wanted: Wanted,
) -> BoxStream<'static, Result<Decoded, ReadError>> {
    let store = Arc::new(store.clone());
    let memory = Arc::new(Semaphore::new(DOWNLOAD_BYTES_MAX as usize));
    // Memory is reserved in log order, so that the next segment never waits for a later one.
    let reserved = wanted.into_sources(Arc::clone(&store)).and_then(move |source| {
        let bytes = u32::try_from(source.segment.bytes).unwrap_or(u32::MAX);
        let reserving = Arc::clone(&memory).acquire_many_owned(bytes.min(DOWNLOAD_BYTES_MAX));
        async move { Ok((source, reserving.await.map_err(|_| Fatal::panicked())?)) }
    });
    let downloads = reserved.map(move |reserved| {
        let store = Arc::clone(&store);
        AbortOnDropHandle::new(tokio::spawn(async move {
            let (source, _memory) = reserved?;
            let mut content = Vec::new();
            let mut receive = |part: &[u8]| {
                content.extend_from_slice(part);
                Ok(())
            };
            let received = store.get(source.segment, &mut receive).await;
            received.map_err(|failure| failure.in_segment(source.segment))?;
            Ok(Downloaded { source, content, _memory })
        }))
    });
    let downloads = downloads.buffered(DOWNLOADS_MAX);
    decode_ahead(downloads.map(|joined| joined.map_err(|_| Fatal::panicked())?).boxed())
}

/// Uses one thread for all segments, because the allocator retains memory for each thread.
fn decode_ahead(
    mut downloads: BoxStream<'static, Result<Downloaded, ReadError>>,
) -> BoxStream<'static, Result<Decoded, ReadError>> {
    let (sender, mut receiver) = mpsc::channel(1);
    let decoding = async move {
        while let Ok(permit) = sender.reserve().await {
            let next = tokio::select! {
                next = downloads.next() => next,
                () = sender.closed() => None,
            };
            let Some(next) = next else { return };
            permit.send(next.and_then(|downloaded| decode(&downloaded)));
        }
    };
    let thread = tokio::task::spawn_blocking(|| Handle::current().block_on(decoding));
    // Report a panic of the decoding thread, which would otherwise look like the end of the log.
    let panic = stream::once(thread)
        .filter_map(|joined| ready(joined.err().map(|_| Err(Fatal::panicked().into()))));
    let decoded = stream::poll_fn(move |context| receiver.poll_recv(context));
    decoded.chain(panic).boxed()
}

fn decode(downloaded: &Downloaded) -> Result<Decoded, ReadError> {
    let source = downloaded.source;
    let records = segment::decode(&downloaded.content);
    let records = records
        .map_err(|error| ReadError::damaged(&source.segment, &error).in_segment(source.segment))?;
    let arrivals = records.into_iter().map(|mut record| {
        let last = segment::last_index(&record);
        let entries = std::mem::take(&mut record.entries).into_iter();
        let entries = entries.map(|raw| {
            (entry::storable_fingerprint(&raw.data).unless_withheld(), entry::decode(&raw.into()))
        });
        Arrival { record, last, entries: entries.collect() }
    });
    Ok(Decoded { source, arrivals: arrivals.collect() })
}
