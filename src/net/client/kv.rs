//! Key-value requests (range, count, transaction), and the connectivity check that returns a
//! cluster's id and revision.

use bytes::Bytes;
use etcd_client::{GetOptions, GetResponse, KeyValue, ResponseHeader, Txn, TxnResponse};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::message;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};

use super::{Cluster, Failure, RESPONSE_BYTES_MAX, Responder, Role};

const CONCURRENT_READS: usize = 32;

/// A cluster's id and revision, from the header of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterHeader {
    pub cluster: ClusterId,
    pub revision: i64,
}

/// A key's value and mod revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredValue {
    pub value: Bytes,
    pub mod_revision: i64,
}

/// Extends a read of the first key of `range` to the whole range. No other function gives a read an
/// end, because etcd applies no write while it walks a request's range, whatever the limit.
pub fn over(range: &BoundedRange, options: GetOptions) -> GetOptions {
    options.with_range(range.request_end())
}

impl Cluster {
    /// Reads the cluster's id and revision. The read is linearizable, so success also proves that
    /// the cluster has a quorum.
    pub async fn read_header(&self) -> Result<ClusterHeader, Failure> {
        self.read_header_via_key(b"-").await
    }

    /// Like `read_header`, but reads `key`, for a user who has no permission to read all keys.
    pub async fn read_header_via_key(&self, key: &[u8]) -> Result<ClusterHeader, Failure> {
        let answer = self.get(key, GetOptions::new().with_count_only()).await?;
        about(answer.header())
    }

    /// Tries each endpoint once, starting with the current one, and stays on the first that
    /// responds.
    ///
    /// # Errors
    /// The first endpoint's failure if none responds. A rejection by the cluster is returned at
    /// once.
    pub fn find_reachable_endpoint(&self) -> BoxFuture<'_, Result<ClusterHeader, Failure>> {
        Box::pin(async move {
            let mut first = None;
            for _ in self.endpoints() {
                let asked = self.call(|to| async move {
                    let mut kv = to.client.kv_client();
                    let counted = GetOptions::new().with_count_only();
                    kv.get("-", Some(counted)).await
                });
                match asked.await {
                    Ok(answer) => return about(answer.header()),
                    // The primary's user may have permissions for a prefix only.
                    Err(failure)
                        if failure.is_permission_denied() && self.role() == Role::PRIMARY =>
                    {
                        let status = self.status().await.map_err(|_| failure)?;
                        let revision = status.revision.0;
                        return Ok(ClusterHeader { cluster: status.cluster, revision });
                    }
                    Err(failure @ Failure::Refused(_)) => return Err(failure),
                    Err(failure) => {
                        first.get_or_insert(failure);
                        self.switch_endpoint();
                    }
                }
            }
            Err(first.unwrap_or(Failure::Unknown("no endpoint".into())))
        })
    }

    /// Like `find_reachable_endpoint`, for a command that cannot continue without the cluster.
    ///
    /// # Errors
    /// [`Fatal`], with a message that distinguishes an unreachable cluster from a rejection.
    pub async fn require_reachable(self) -> Result<Self, Fatal> {
        let name = self.role().name;
        let message = match self.find_reachable_endpoint().await {
            Ok(_) => return Ok(self),
            Err(Failure::Refused(why)) => message!["the {name} denied access: ", why],
            Err(failure) => message!["the {name} does not respond: ", failure.detail()],
        };
        Err(Fatal::new(Cause::Failed, message))
    }

    /// Sends a range request. The response for a single key may have any size. A response for
    /// several keys is limited to 4 MiB: beyond that the result is [`Failure::TooLarge`], and the
    /// caller should request fewer keys.
    pub async fn get(&self, key: &[u8], options: GetOptions) -> Result<GetResponse, Failure> {
        self.call_with_retry(|to| {
            let options = options.clone();
            async move { to.client.kv_client().get(key, Some(options)).await }
        })
        .await
    }

    /// Like `get` without the 4 MiB limit, for a response that requesting fewer keys cannot shrink.
    pub async fn get_large(&self, key: &[u8], options: GetOptions) -> Result<GetResponse, Failure> {
        self.call_with_retry(|to| {
            let options = options.clone();
            async move {
                let kv = to.client.kv_client();
                let mut kv = kv.max_decoding_message_size(RESPONSE_BYTES_MAX);
                kv.get(key, Some(options)).await
            }
        })
        .await
    }

    /// Reads one key, linearizably.
    pub async fn read(&self, key: &[u8]) -> Result<Option<StoredValue>, Failure> {
        self.read_at(key, 0).await
    }

    /// Reads one key as it was at `revision`. Revision 0 is the current one.
    pub async fn read_at(&self, key: &[u8], revision: i64) -> Result<Option<StoredValue>, Failure> {
        let options = GetOptions::new().with_revision(revision);
        let mut answer = self.get_large(key, options).await?;
        Ok(answer.take_kvs().into_iter().next().map(|kv| {
            let mod_revision = kv.mod_revision();
            StoredValue { value: kv.into_key_value().1.into(), mod_revision }
        }))
    }

    /// Reads the keys concurrently, and visits those that exist, in any order.
    pub fn read_each<'a>(
        &'a self,
        keys: Vec<Bytes>,
        mut visit: impl FnMut(KeyValue) + Send + 'a,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let read = move |key: Bytes| async move { self.get_large(&key, GetOptions::new()).await };
        let mut responses = stream::iter(keys).map(read).buffer_unordered(CONCURRENT_READS);
        Box::pin(async move {
            while let Some(response) = responses.next().await {
                response?.take_kvs().into_iter().for_each(&mut visit);
            }
            Ok(())
        })
    }

    /// Sends a transaction, with retries. The transaction must be safe to apply twice.
    pub async fn txn(&self, txn: &Txn) -> Result<TxnResponse, Failure> {
        self.call_with_retry(|to| async move {
            let kv = to.client.kv_client();
            let mut kv = kv.max_decoding_message_size(RESPONSE_BYTES_MAX);
            kv.txn(txn.clone()).await
        })
        .await
    }

    pub async fn revision(&self) -> Result<i64, Fatal> {
        let header = self.read_header().await;
        Ok(header.map_err(|failure| self.fatal("read", &failure))?.revision)
    }
}

fn about(header: Option<&ResponseHeader>) -> Result<ClusterHeader, Failure> {
    let Responder { cluster, revision, .. } = Responder::of(header)?;
    Ok(ClusterHeader { cluster, revision })
}
