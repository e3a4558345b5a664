//! Reads a cluster page by page for `check`, with retries and a rate limit. If a member fails, the
//! read continues on another member.

use std::time::Duration;

use bytes::Bytes;
use etcd_client::{GetOptions, GetResponse, Txn, TxnOp, TxnOpResponse};
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pager::{
    BoundedRange, Landmarks, PageRequest, PageSize, PageSummary, Pager,
};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{
    Cluster, Failure, KnownError, RetryTimer, Role, over, to_stored_key_value,
};
use etcd_syncer_replica::standby::shared::Copies;
use etcd_syncer_replica::standby::{KeyValue, summarize_page};
use tokio::time::Instant;

use super::difference::PrimaryKey;

pub(super) const PAGE_SIZE: PageSize = PageSize::adaptive(64);
/// How long one request is retried.
const RETRY_FOR: Duration = Duration::from_secs(30);

/// A rate-limited reader of one cluster.
pub(super) struct Reader {
    pub(super) cluster: Cluster,
    pace: RateLimiter,
    /// Set for a shared scope: the stream's private copies are read instead of the keys themselves.
    pub(super) copies: Option<Copies>,
    /// The cluster's revision in the last response.
    pub(super) latest: Revision,
    /// The landmarks of this cluster's keys, once the ledger is read.
    pub(super) landmarks: Landmarks,
}

pub(super) enum PageError {
    /// The revision is compacted. A read at a later revision may succeed.
    Compacted,
    /// The member has not reached the revision. A later read may succeed.
    FutureRevision,
    Failed(Fatal),
}

pub(super) struct Page {
    pub(super) keys: Vec<KeyValue>,
    /// The size of the keys and their values.
    pub(super) bytes: usize,
    /// The range that this page covers completely.
    pub(super) range: KeyRange,
    /// The key limit of the request for this page.
    limit: usize,
}

/// A page, and the stream's encoded record at the same revision.
pub(super) struct PageAndRecord {
    pub(super) page: Page,
    pub(super) record: Option<Bytes>,
}

/// The request for a page that has succeeded, and its response.
struct Exchange<T> {
    request: PageRequest,
    response: T,
}

impl Reader {
    pub(super) async fn open(
        role: Role,
        client: &ClusterConfig,
        bytes_per_second_max: Option<u64>,
    ) -> Result<Self, Fatal> {
        Ok(Self {
            // The client must not retry: `request_page` does, with a smaller limit each time.
            cluster: client.cluster(role, Duration::ZERO).require_reachable().await?,
            pace: RateLimiter { bytes_per_second_max, since: Instant::now(), bytes: 0 },
            latest: Revision(0),
            copies: None,
            landmarks: Landmarks::unavailable(),
        })
    }

    pub(super) fn pager(&self, range: KeyRange, size: PageSize) -> Pager {
        Pager::new(range, size, self.landmarks.clone())
    }

    /// Sends the pager's next request, and retries with a lower limit after each failure. Returns
    /// `None` after the last page.
    async fn request_page<T>(
        &mut self,
        pager: &mut Pager,
        send: impl AsyncFn(&Cluster, &[u8], GetOptions) -> Result<T, Failure>,
    ) -> Result<Option<Exchange<T>>, PageError> {
        let mut wait = RetryTimer::new(RETRY_FOR);
        while let Some(request) = pager.request() {
            let range = self.stored(&request.range);
            let options = over(&range, GetOptions::new()).with_limit(request.api_limit());
            let failure = match send(&self.cluster, range.start(), options).await {
                Ok(response) => return Ok(Some(Exchange { request, response })),
                Err(failure) => failure,
            };
            if failure.is_compacted() {
                return Err(PageError::Compacted);
            }
            if failure.is(KnownError::FUTURE_REVISION) {
                return Err(PageError::FutureRevision);
            }
            // Shrink after any failure: the response may have been too large for the network.
            let is_too_large = pager.shrink() && matches!(failure, Failure::TooLarge(_));
            let can_retry = is_too_large || failure.is_retryable();
            let what = format!("keys of the {}", self.cluster.role().name);
            if !can_retry || !wait.wait_for_retry(&what, &failure).await {
                return Err(PageError::Failed(self.cluster.fatal("read", &failure)));
            }
            if !is_too_large {
                self.cluster.switch_endpoint();
            }
        }
        Ok(None)
    }

    /// Reads the next page at the current revision, and the value of `record_key` in the same
    /// transaction. Returns `None` after the last page.
    pub(super) async fn page_with(
        &mut self,
        pager: &mut Pager,
        record_key: &Bytes,
    ) -> Result<Option<PageAndRecord>, PageError> {
        let exchange = self.request_page(pager, async |cluster, start, options| {
            let txn = Txn::new().and_then([
                TxnOp::get(record_key.as_ref(), None),
                TxnOp::get(start, Some(options)),
            ]);
            match <[_; 2]>::try_from(cluster.txn(&txn).await?.op_responses()) {
                Ok([TxnOpResponse::Get(record), TxnOpResponse::Get(page)]) => Ok([record, page]),
                _ => Err(Failure::Unknown("a response without its keys".into())),
            }
        });
        let Some(Exchange { request, response }) = exchange.await? else {
            return Ok(None);
        };
        let [record, page] = response;
        let record = record.kvs().first().map(|found| Bytes::copy_from_slice(found.value()));
        let page = self.page(pager, &request, page).await;
        Ok(Some(PageAndRecord { page, record }))
    }

    /// Reads the next page at `revision`. Returns `None` after the last page.
    pub(super) async fn page_at(
        &mut self,
        pager: &mut Pager,
        revision: i64,
    ) -> Result<Option<Page>, PageError> {
        let exchange = self.request_page(pager, async |cluster, start, options| {
            cluster.get(start, options.with_revision(revision)).await
        });
        Ok(match exchange.await? {
            Some(Exchange { request, response }) => {
                Some(self.page(pager, &request, response).await)
            }
            None => None,
        })
    }

    /// Reads the primary's keys for a page of the standby at `revision`, and maps them to their
    /// names in the standby. Values are read only if `has_values` is set.
    pub(super) async fn rows(
        &mut self,
        scope: &Scope,
        page: &Page,
        revision: Revision,
        has_values: bool,
    ) -> Result<Vec<PrimaryKey>, PageError> {
        let mut rows = Vec::new();
        let Some(range) = scope.range_to_primary(&page.range) else {
            return Ok(rows);
        };
        // One request, unless the standby is missing keys.
        let mut pager = self.pager(range, PageSize::adaptive(page.limit));
        loop {
            let exchange = self.request_page(&mut pager, async |cluster, start, mut options| {
                if !has_values {
                    options = options.with_keys_only();
                }
                cluster.get(start, options.with_revision(revision.0)).await
            });
            let Some(Exchange { request, mut response }) = exchange.await? else {
                return Ok(rows);
            };
            if let Some(header) = response.header() {
                self.latest = Revision(header.revision());
            }
            let mut last = None;
            let mut bytes = 0;
            let keys = response.kvs().len();
            for kv in response.take_kvs() {
                let kv = to_stored_key_value(kv.0);
                bytes += kv.key.len() + kv.value.len();
                rows.extend(scope.to_standby(&kv.key).map(|name| PrimaryKey {
                    name,
                    value: kv.value,
                    created: Revision(kv.create_revision),
                    modified: Revision(kv.mod_revision),
                    version: kv.version,
                    lease: has_values.then_some(LeaseId(kv.lease)),
                }));
                last = Some(kv.key);
            }
            let summary = PageSummary {
                keys,
                bytes,
                continues_after: last.as_deref().filter(|_| response.more()),
            };
            pager.advance(&request, summary);
            self.pace.throttle(bytes).await;
        }
    }

    fn stored(&self, range: &BoundedRange) -> BoundedRange {
        match &self.copies {
            Some(copies) => range.renamed(|range| copies.range(range)),
            None => range.clone(),
        }
    }

    /// Advances the pager past a response, and waits as the rate limit requires.
    async fn page(
        &mut self,
        pager: &mut Pager,
        request: &PageRequest,
        mut response: GetResponse,
    ) -> Page {
        let keys: Vec<KeyValue> = response
            .take_kvs()
            .into_iter()
            .map(KeyValue::from)
            .map(|kv| match &self.copies {
                Some(copies) => KeyValue { key: copies.original(&request.range, kv.key), ..kv },
                None => kv,
            })
            .collect();
        let summary = summarize_page(&keys, response.more());
        let bytes = summary.bytes;
        self.pace.throttle(bytes).await;
        Page { range: pager.advance(request, summary), limit: request.limit, keys, bytes }
    }
}

/// Limits the read rate.
struct RateLimiter {
    bytes_per_second_max: Option<u64>,
    since: Instant,
    bytes: u64,
}

impl RateLimiter {
    async fn throttle(&mut self, bytes: usize) {
        let Some(rate_limit) = self.bytes_per_second_max else {
            return;
        };
        self.bytes += u64::try_from(bytes).unwrap_or(u64::MAX);
        let due = Duration::from_secs_f64(self.bytes as f64 / rate_limit.max(1) as f64);
        tokio::time::sleep(due.saturating_sub(self.since.elapsed())).await;
    }
}
