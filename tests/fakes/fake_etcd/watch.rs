//! The fake cluster's watch streams, each with one watch.

use std::sync::Arc;

use bytes::Bytes;
use etcd_client::EventType;
use etcd_client::proto::{PbEvent, PbWatchResponse};
use etcd_syncer_base::etcd::range::KeyRange;
use futures_util::stream::{self, Stream};
use prost::Message;
use tonic::Status;

use super::grpc::{Requests, Route, not_running};
use super::{FakeEtcd, Member};

/// Without `create`, it requests the progress.
#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<CreateRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct CreateRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    #[prost(int64, tag = "3")]
    start_revision: i64,
}

struct Watch {
    etcd: FakeEtcd,
    route: Arc<dyn Route>,
    requests: Requests,
    /// `Member::starts` when the stream was opened.
    starts: u64,
    range: Option<KeyRange>,
    next_revision: i64,
}

pub(super) fn serve(
    etcd: FakeEtcd,
    route: Arc<dyn Route>,
    requests: Requests,
) -> impl Stream<Item = Result<Bytes, Status>> {
    let starts = etcd.lock().starts;
    let watch = Watch { etcd, route, requests, starts, range: None, next_revision: 0 };
    stream::unfold(watch, async |mut watch| {
        let response = watch.next().await?;
        watch.route.carry_event().await;
        Some((response.map(|response| response.encode_to_vec().into()), watch))
    })
}

impl Watch {
    async fn next(&mut self) -> Option<Result<PbWatchResponse, Status>> {
        let etcd = self.etcd.clone();
        let mut changed = etcd.lock().changed.subscribe();
        loop {
            if let Some(response) = self.unsent(&etcd.lock()) {
                return Some(response);
            }
            tokio::select! {
                biased;
                _ = changed.changed() => {}
                request = self.requests.next() => {
                    let request = WatchRequest::decode(request?).unwrap();
                    return Some(Ok(self.respond(request, &etcd.lock())));
                }
            }
        }
    }

    fn respond(&mut self, request: WatchRequest, member: &Member) -> PbWatchResponse {
        if let Some(create) = &request.create {
            assert!(self.range.is_none(), "a second watch in one stream");
            self.range = KeyRange::of_request(&create.key, &create.range_end);
            self.next_revision = match create.start_revision {
                0 => member.store.revision + 1,
                given => given,
            };
        }
        PbWatchResponse {
            header: member.header(),
            created: request.create.is_some(),
            watch_id: request.create.map_or(-1, |_| 0),
            ..PbWatchResponse::default()
        }
    }

    fn unsent(&mut self, member: &Member) -> Option<Result<PbWatchResponse, Status>> {
        if !member.is_running || member.starts != self.starts {
            return Some(Err(not_running()));
        }
        let range = self.range.as_ref()?;
        let store = &member.store;
        let from = self.next_revision;
        let response = PbWatchResponse { header: member.header(), ..PbWatchResponse::default() };
        if from < store.compacted {
            self.range = None;
            return Some(Ok(PbWatchResponse {
                canceled: true,
                compact_revision: store.compacted,
                ..response
            }));
        }
        self.next_revision = from.max(store.revision + 1);
        let first = store.changes.partition_point(|change| change.mod_revision < from);
        let changes = store.changes[first..].iter();
        let events = changes.filter(|change| range.contains(&change.key)).map(|change| {
            let kind = match change.version {
                0 => EventType::Delete,
                _ => EventType::Put,
            };
            PbEvent { r#type: kind as i32, kv: Some(change.clone()), prev_kv: None }
        });
        let events: Vec<PbEvent> = events.collect();
        (!events.is_empty()).then_some(Ok(PbWatchResponse { events, ..response }))
    }
}
