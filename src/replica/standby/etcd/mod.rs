//! Implements the standby traits for a real etcd cluster, through its client API and, for ordered
//! writes, its peer port. The submodules contain the auth calls, reads of keys, and raising the
//! revision or the raft index.

mod auth;
mod auth_waves;
pub(super) mod chosen_site;
mod flush_log;
mod raise_revision;
mod read;
mod request_window;

use std::sync::Arc;

use bytes::Bytes;
use etcd_client::{Compare, CompareOp, Txn};
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks, PageRequest};
use etcd_syncer_base::etcd::pb::etcdpb::TxnRequest;
use etcd_syncer_base::text::message;
use etcd_syncer_model::pipeline::plan::{enough_txn_ops, list_max, nest};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::Cluster;
use futures_util::future::{BoxFuture, try_join_all};

use super::ordered::{OrderedWriter, OversizedProposal, PeerPort};
use super::shared::{self, Adoption, Copies};
use super::{
    ClusterHeader, Failure, GrantedLease, KeyRevisions, KeyValue, Leases, Standby, StoredValue,
    Transaction, TxnOutcome, request,
};
use read::{KeyReader, up_to};

#[derive(Debug)]
pub struct EtcdStandby {
    cluster: Cluster,
    /// A second connection, so that a large response delays no write.
    background: Arc<Cluster>,
    ordered: OrderedWriter,
    scope: Box<Scope>,
    /// With a shared scope, reads and writes go to these private copies instead of the keys.
    copies: Option<Copies>,
    adoption: Adoption,
    txn_ops_max: Option<usize>,
    /// A `--max-request-bytes` that would admit the last transaction.
    enough_bytes: usize,
}

/// The upper bound of the probe for `--max-txn-ops`.
const TXN_OPS_PROBED_MAX: usize = 4096;
/// Each transaction on shared keys needs a read, and those of a chain run at once.
const SHARED_CHAIN_LEN_MAX: usize = 32;

impl EtcdStandby {
    pub fn new(cluster: Cluster) -> Self {
        Self {
            background: Arc::new(cluster.another_connection()),
            cluster,
            ordered: OrderedWriter::default(),
            scope: Box::default(),
            copies: None,
            adoption: Adoption::Never,
            txn_ops_max: None,
            enough_bytes: 0,
        }
    }

    /// Enables ordered writes through `port`, if there is one.
    #[must_use]
    pub fn with_peer_port(self, port: Option<PeerPort>) -> Self {
        let ordered = OrderedWriter::new(port);
        Self { ordered, ..self }
    }

    /// Sets which keys of other writers subsequent puts take over.
    pub fn adopt(&mut self, adoption: Adoption) {
        self.adoption = adoption;
    }

    /// The endpoint in use.
    pub fn endpoint(&self) -> &str {
        self.cluster.endpoint()
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// True if ordered writes could now take a transaction of this size, whatever the standby's
    /// `--max-request-bytes`.
    pub async fn can_propose(&self, bytes: usize) -> bool {
        match self.ordered.port() {
            Some(port) => port.can_propose(&self.cluster, bytes).await,
            None => false,
        }
    }

    /// Tests the peer port now, so that no write has to wait for it. Returns how many transactions
    /// one round trip can carry.
    pub async fn probe_chain_len(&mut self) -> Result<usize, Failure> {
        let cluster = self.about().await?.cluster;
        if let Some(port) = self.ordered.port() {
            port.probe(&self.cluster, cluster).await;
        }
        Ok(self.chain_len_max())
    }

    /// The requests for a transaction and its links. On shared keys, they end before a link whose
    /// conditions would depend on an earlier one.
    async fn requests(
        &mut self,
        transaction: &Transaction,
    ) -> Result<(TxnRequest, Vec<TxnRequest>), Failure> {
        let links_max = self.chain_len_max() - 1;
        let Some(copies) = self.copies.clone() else {
            let first = request::txn(transaction, self.scope.standby_ranges());
            return Ok((first, request::links(transaction).take(links_max).collect()));
        };
        let limit = match self.txn_ops_max {
            Some(limit) => limit,
            None => self.txn_ops_max().await?,
        };
        self.txn_ops_max = Some(limit);
        let links = transaction.links.iter().take(links_max).map(|link| &link.writes);
        let independent = shared::independent(std::iter::once(&transaction.writes).chain(links));
        let reads = independent
            .into_iter()
            .map(|each| copies.operations(&self.cluster, each, self.adoption));
        let mut operations = try_join_all(reads).await?.into_iter();
        // The operations include the ledger's records, so the slots reserved for those are free for
        // the per-key conditions.
        let first = operations.next().unwrap_or_default();
        let count = first.len();
        let first = nest(first, list_max(limit)).ok_or_else(|| {
            let enough = enough_txn_ops(count);
            Failure::TooManyOps(message![
                "{count}",
                hint = "set --max-txn-ops={enough} on the standby"
            ])
        })?;
        let later = operations.map_while(|each| nest(each, list_max(limit)));
        let links = request::links(transaction).zip(&transaction.links).zip(later);
        let links =
            links.map(|((txn, link), ops)| request::with_conditions(txn, &link.writes, &ops));
        let txn = request::txn(transaction, &[]);
        Ok((request::with_conditions(txn, &transaction.writes, &first), links.collect()))
    }

    fn keys(&self) -> KeyReader<'_> {
        KeyReader { cluster: &self.cluster, copies: self.copies.as_ref() }
    }

    async fn accepts_txn_ops(&self, count: usize) -> Result<bool, Failure> {
        // A read-only transaction does not enter the raft log, and etcd checks the number of
        // operations first.
        let compare = Compare::version("-", CompareOp::Less, 0);
        let txn = Txn::new().when(vec![compare; count]);
        match self.cluster.txn(&txn).await {
            Ok(_) => Ok(true),
            Err(Failure::TooManyOps(_)) => Ok(false),
            Err(other) => Err(other),
        }
    }
}

impl Standby for EtcdStandby {
    fn set_scope(&mut self, stream: &str, scope: &Scope) {
        self.copies = scope.is_shared().then(|| Copies::of(stream));
        *self.scope = scope.clone();
    }

    fn client(&self) -> Option<&Cluster> {
        Some(&self.cluster)
    }

    async fn reclaim(&mut self, known: &Landmarks) -> Result<Vec<Bytes>, Failure> {
        let Some(copies) = &self.copies else {
            return Ok(Vec::new());
        };
        self.adoption = Adoption::FromStreams;
        let mut survey = copies.survey(&self.cluster, self.scope.standby_ranges(), known).await?;
        let owned = copies.owned(&self.cluster, &survey.shadowed).await?;
        survey.shadowed.retain(|key| owned.get(key).is_none_or(|found| found.owner.is_stream()));
        Ok([survey.vacated, survey.shadowed].concat())
    }

    fn required_request_bytes(&self, _refused: &Transaction) -> usize {
        self.enough_bytes
    }

    fn chain_len_max(&self) -> usize {
        match (self.ordered.is_available(), &self.copies) {
            (false, _) => 1,
            (true, Some(_)) => SHARED_CHAIN_LEN_MAX,
            (true, None) => self.ordered.len_max(),
        }
    }

    async fn write(&mut self, transaction: &Transaction) -> Result<TxnOutcome, Failure> {
        let (first, links) = self.requests(transaction).await?;
        self.enough_bytes = request::enough_bytes(&first);
        let sent = self.ordered.send(&self.cluster, first, links.into_iter()).await?;
        let count = sent.proposed + 1;
        let revision = sent.revision()?;
        self.ordered.confirm(&sent, sent.response.succeeded);
        Ok(match sent.response.succeeded {
            true if count > transaction.links.len() => TxnOutcome::Applied(revision),
            true => TxnOutcome::Partial { count, revision },
            false if sent.proposed > 0 => TxnOutcome::Unconfirmed,
            false => TxnOutcome::GuardFailed,
        })
    }

    async fn propose_oversized(
        &mut self,
        refused: &Transaction,
    ) -> Result<OversizedProposal, Failure> {
        let Some(port) = self.ordered.port().cloned() else {
            return Ok(OversizedProposal::Impossible);
        };
        let (txn, _) = self.requests(refused).await?;
        Box::pin(port.propose_oversized(&self.cluster, txn, &refused.checkpoint_key)).await
    }

    async fn read(&mut self, key: &Bytes) -> Result<Option<StoredValue>, Failure> {
        self.cluster.read(key).await
    }

    async fn read_range(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Failure> {
        self.keys().values(range, limit).await
    }

    fn read_in_background(
        &self,
        request: PageRequest,
    ) -> BoxFuture<'static, Result<Vec<KeyValue>, Failure>> {
        let cluster = Arc::clone(&self.background);
        let copies = self.copies.clone();
        Box::pin(async move {
            let keys = KeyReader { cluster: &cluster, copies: copies.as_ref() };
            let page = keys.values(&request.range, request.limit).await;
            if page.as_ref().is_err_and(Failure::is_retryable) {
                cluster.switch_endpoint();
            }
            page
        })
    }

    async fn read_revisions(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<(Bytes, KeyRevisions)>, Failure> {
        self.keys().revisions(range, limit).await
    }

    async fn read_public_revisions(
        &mut self,
        range: &BoundedRange,
    ) -> Result<Vec<(Bytes, KeyRevisions)>, Failure> {
        let public = KeyReader { cluster: &self.cluster, copies: None };
        public.revisions(range, usize::MAX).await
    }

    async fn read_each(
        &mut self,
        keys: Vec<Bytes>,
        visit: impl FnMut(KeyValue, KeyRevisions) + Send,
    ) -> Result<(), Failure> {
        self.keys().visit_keys(keys, visit).await
    }

    async fn about(&mut self) -> Result<ClusterHeader, Failure> {
        self.cluster.read_header().await
    }

    async fn foreign_keys(&mut self, limit: usize) -> Result<Vec<Bytes>, Failure> {
        let mut found: Vec<Bytes> = Vec::new();
        for range in self.scope.standby_ranges() {
            if found.len() >= limit {
                break;
            }
            let range = BoundedRange::unchecked(range.clone());
            let options = up_to(&range, limit - found.len()).with_keys_only();
            let mut response = self.cluster.get(range.start(), options).await?;
            let keys = response.take_kvs().into_iter();
            found.extend(keys.map(|kv| KeyValue::from(kv).key));
        }
        Ok(found)
    }

    async fn raise_revision(
        &mut self,
        padding: &Bytes,
        record: Option<&(Bytes, i64)>,
        to: i64,
    ) -> Result<i64, Failure> {
        self.pad(&request::padding(padding, record, to), to).await
    }

    async fn compact(&mut self, revision: i64) -> Result<(), Failure> {
        let response = self
            .cluster
            .call(|to| async move { to.client.kv_client().compact(revision, None).await })
            .await;
        match response {
            Ok(_) | Err(Failure::AlreadyDone(_)) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    async fn txn_ops_max(&mut self) -> Result<usize, Failure> {
        // Binary search: the limit is in `lowest..highest`. etcd's default of 128 is tried first.
        let mut lowest = 1;
        let mut highest = TXN_OPS_PROBED_MAX;
        if self.accepts_txn_ops(128).await? {
            lowest = 128;
            if !self.accepts_txn_ops(129).await? {
                return Ok(128);
            }
        }
        while lowest + 1 < highest {
            let middle = lowest.midpoint(highest);
            if self.accepts_txn_ops(middle).await? {
                lowest = middle;
            } else {
                highest = middle;
            }
        }
        Ok(lowest)
    }

    fn try_another_endpoint(&mut self) {
        self.cluster.switch_endpoint();
    }
}

impl Leases for EtcdStandby {
    async fn grant(&mut self, leases: &[(LeaseId, i64)]) -> Vec<Result<(), Failure>> {
        self.cluster.grant(leases).await
    }

    async fn list_leases(&mut self) -> Result<Vec<LeaseId>, Failure> {
        self.cluster.leases().await
    }

    async fn query_leases(
        &mut self,
        leases: &[LeaseId],
    ) -> Result<Vec<Option<GrantedLease>>, Failure> {
        self.cluster.describe_leases(leases).await
    }

    async fn renew(&mut self, leases: &[LeaseId]) -> Result<Vec<Option<i64>>, Failure> {
        self.cluster.renew(leases).await
    }

    async fn revoke(&mut self, leases: &[LeaseId]) -> Result<(), Failure> {
        self.cluster.revoke(leases).await
    }

    async fn alarms(&mut self) -> Result<Vec<(MemberId, etcd_client::AlarmType)>, Failure> {
        self.cluster.try_alarms().await
    }
}
