//! A watch on one key range at the current endpoint. The watch does not reconnect: after an error
//! the caller opens a new one.

use bytes::Bytes;
use etcd_client::proto::{PbKeyValue, PbWatchResponse};
use etcd_client::{EventType, WatchOptions, WatchStream};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::etcd::range::KeyRange;

use super::{Cluster, Failure, RESPONSE_BYTES_MAX};

/// An open watch stream. Dropping it cancels the watch.
pub struct Watch(WatchStream);

pub enum WatchMessage {
    /// The events of whole revisions, in order. A deletion has version 0.
    Events(Vec<KeyValue>),
    /// The response to [`Watch::request_progress`].
    Progress(Revision),
    /// The member has compacted revisions that the watch had not delivered.
    Compacted(Revision),
}

impl Cluster {
    /// Opens a watch that starts at revision `from`, or now if that is None. Also returns the
    /// member's revision when the watch was created.
    pub async fn watch(
        &self,
        range: &KeyRange,
        from: Option<Revision>,
    ) -> Result<(Watch, Revision), Failure> {
        let opening = self.call(|to| async move {
            let options = WatchOptions::new()
                .with_range(range.request_end())
                .with_start_revision(from.unwrap_or_default().0);
            let mut client = to.client.watch_client().max_decoding_message_size(RESPONSE_BYTES_MAX);
            let mut stream = client.watch(range.start().clone(), Some(options)).await?;
            let created = stream.message().await?;
            Ok((stream, created))
        });
        let (stream, created) = opening.await?;
        let created = require_open(created.map(|created| created.0))?;
        Ok((Watch(stream), revision(&created)))
    }
}

impl Watch {
    /// Waits for the next response, without a timeout. Cancel safe.
    pub async fn receive(&mut self) -> Result<WatchMessage, Failure> {
        let response = self.0.message().await.map_err(|error| Failure::of(&error))?;
        let response = require_open(response.map(|response| response.0))?;
        if response.compact_revision > 0 {
            return Ok(WatchMessage::Compacted(Revision(response.compact_revision)));
        }
        if response.events.is_empty() {
            return Ok(WatchMessage::Progress(revision(&response)));
        }
        let events = response.events.into_iter().map(|event| {
            let kind = EventType::try_from(event.r#type).ok()?;
            event
                .kv
                .filter(|kv| (kind == EventType::Delete) == (kv.version == 0))
                .map(to_stored_key_value)
        });
        let events = events.collect::<Option<_>>().map(WatchMessage::Events);
        events
            .ok_or_else(|| Failure::Unknown("an event that is neither a put nor a deletion".into()))
    }

    pub async fn request_progress(&mut self) -> Result<(), Failure> {
        self.0.request_progress().await.map_err(|error| Failure::of(&error))
    }
}

/// Converts a key-value of the client API to the type in which the database stores it.
pub fn to_stored_key_value(kv: PbKeyValue) -> KeyValue {
    KeyValue {
        key: Bytes::from(kv.key),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: Bytes::from(kv.value),
        lease: kv.lease,
    }
}

fn revision(response: &PbWatchResponse) -> Revision {
    Revision(response.header.as_ref().map_or(0, |header| header.revision))
}

fn require_open(response: Option<PbWatchResponse>) -> Result<PbWatchResponse, Failure> {
    match response {
        Some(response) if !response.canceled || response.compact_revision > 0 => Ok(response),
        Some(response) => Err(Failure::Unknown(
            format!("the member cancelled the watch: {}", response.cancel_reason).into(),
        )),
        None => Err(Failure::Unknown("the member closed the watch".into())),
    }
}
