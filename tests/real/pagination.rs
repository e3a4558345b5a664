//! Tests paginated range reads against real etcd.

use anyhow::{Result, ensure};
use bytes::Bytes;
use etcd_client::{Client, GetOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::pager::{Landmarks, PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_harness::{Cluster, Version, standby};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::standby::Pages;

/// Puts `count` keys numbered from `from`, with values of `bytes` bytes. Returns the next number.
async fn fill(client: &Client, from: usize, count: usize, bytes: usize) -> Result<usize> {
    let at_once = (1 << 20) / (bytes + 100);
    let numbers: Vec<usize> = (from..from + count).collect();
    for some in numbers.chunks(at_once.clamp(1, 100)) {
        let puts =
            some.iter().map(|number| TxnOp::put(format!("p/{number:08}"), vec![b'v'; bytes], None));
        let puts: Vec<TxnOp> = puts.collect();
        client.kv_client().txn(Txn::new().and_then(puts)).await?;
    }
    Ok(from + count)
}

/// Reads and counts all keys. No page may fail, because a caller would then restart the whole read.
async fn read_all(cluster: &Cluster) -> Result<usize> {
    let mut standby = standby(cluster.client_endpoints(), AuthSession::new(None));
    let range = KeyRange::prefix(&Bytes::from_static(b"p/"));
    let mut pages = Pages::new(range, Landmarks::unavailable());
    let mut found = 0;
    loop {
        let page = pages.next(&mut standby).await?;
        if page.is_empty() {
            return Ok(found);
        }
        found += page.len();
    }
}

#[tokio::test]
async fn values_that_grow_are_read_in_smaller_pages() -> Result<()> {
    let cluster = Cluster::builder(Version::V3_6).start().await?;
    let client = cluster.client().await?;
    let mut count = 0;
    for bytes in [10, 60_000, 10, 1_000_000] {
        let few = 12_000_000 / (bytes + 100);
        count = fill(&client, count, few.clamp(20, 5_000), bytes).await?;
    }
    ensure!(read_all(&cluster).await? == count);
    Ok(())
}

#[tokio::test]
async fn a_value_beyond_the_default_limits_is_read() -> Result<()> {
    let cluster = Cluster::builder(Version::V3_5);
    let cluster = cluster.extra_args(["--max-request-bytes=20000000"]);
    let cluster = cluster.start().await?;
    let client = cluster.client().await?;
    let count = fill(&client, 0, 3, 8_000_000).await?;
    ensure!(read_all(&cluster).await? == count);
    Ok(())
}

/// The `count` of a range response is the number of keys that etcd visited for it.
#[tokio::test]
async fn etcd_visits_each_key_a_few_times_only() -> Result<()> {
    const KEYS: usize = 20_000;
    const LIMIT: usize = 50;
    let cluster = Cluster::builder(Version::V3_6).start().await?;
    let mut client = cluster.client().await?;
    fill(&client, 0, KEYS, 10).await?;
    let range = KeyRange::prefix(&Bytes::from_static(b"p/"));
    let mut pager = Pager::new(range, PageSize::Keys(LIMIT), Landmarks::unavailable());
    let mut keys = Vec::new();
    let mut requests = 0;
    let mut visited = 0;
    while let Some(request) = pager.request() {
        let options = GetOptions::new()
            .with_range(request.range.request_end())
            .with_limit(request.api_limit());
        let start = request.range.start().to_vec();
        let page = client.get(start, Some(options)).await?;
        let last = page.kvs().last().filter(|_| page.more());
        let summary = PageSummary {
            keys: page.kvs().len(),
            bytes: 0,
            continues_after: last.map(|last| last.key()),
        };
        pager.advance(&request, summary);
        keys.extend(page.kvs().iter().map(|kv| kv.key().to_vec()));
        requests += 1;
        visited += usize::try_from(page.count())?;
    }
    let expected = (0..KEYS).map(|number| format!("p/{number:08}").into_bytes());
    ensure!(keys.into_iter().eq(expected));
    // If each request extended to the end of the whole range, each key would be visited about 200
    // times.
    ensure!(visited <= 20 * KEYS, "{visited} keys visited");
    ensure!(requests <= KEYS / LIMIT * 5 / 4, "{requests} requests");
    // `Pages` must also continue past empty pages.
    ensure!(read_all(&cluster).await? == KEYS);
    Ok(())
}
