//! Starts a temporary etcd from an archived state, and compares what it serves with that state. IO.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use etcd_client::{GetOptions, KeyValue};
use etcd_syncer_archive::read::{ArchivedState, Reader};
use etcd_syncer_base::etcd::pager::{Landmarks, PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_command::local_etcd::{LocalEtcd, POLL_EVERY, START_MAX, Workplace};
use etcd_syncer_model::pipeline::plan::auth::ROOT;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{Cluster, ClusterOptions, Failure, Role, over};
use etcd_syncer_replica::key_meta;
use etcd_syncer_replica::standby::read_users_of;
use tokio::time::{Instant, sleep};

use crate::restore::{self, Restored};

/// The copy shares its host with the drill, and has only just started.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, serde::Serialize)]
pub struct Rehearsed {
    #[serde(flatten)]
    pub restored: Restored,
    pub etcd_version: String,
}

pub(crate) async fn start_and_compare(
    reader: &Reader,
    archived: &ArchivedState,
    workplace: &Workplace,
) -> Result<Rehearsed, Fatal> {
    let state = &archived.past.state;
    let directory = workplace.create_directory()?;
    let snapshot = directory.path().join("snapshot.db");
    let restored = restore::write(reader, archived, &snapshot, false)?;
    // No lease's time runs before this.
    let began = Instant::now();
    let user = state.auth().is_enabled().then_some(ROOT);
    let etcd = LocalEtcd::start(workplace, &directory, &snapshot, user)?;
    let copy = connect(&etcd).await?;
    let comparing = async {
        let mut difference = compare_leases(&copy, state, began).await?;
        difference = difference.or(compare_keys(&copy, state, restored.bump_revision).await?);
        Ok(difference.or(compare_users(&copy, state).await?))
    };
    let failed = |failure: Failure| etcd.explain(&copy.fatal("read", &failure));
    if let Some(what) = comparing.await.map_err(failed)? {
        let error =
            fatal![Cause::Failed, "the restored cluster differs from the archive in {what}"];
        return Err(error.with_id("restored-cluster-differs"));
    }
    Ok(Rehearsed { restored, etcd_version: copy.status().await?.version })
}

async fn connect(etcd: &LocalEtcd) -> Result<Cluster, Fatal> {
    let options = ClusterOptions {
        role: Role::STANDBY.with_name("restored cluster"),
        endpoints: vec![etcd.url.clone()],
        timeout: TIMEOUT,
        retry_timeout: Duration::ZERO,
        needs_leader: true,
    };
    let copy = Cluster::new(options, AuthSession::new(None).with_tls(Some(etcd.tls.clone())));
    let started = Instant::now();
    while let Err(failure) = copy.find_reachable_endpoint().await {
        if started.elapsed() > START_MAX {
            return Err(etcd.explain(&copy.fatal("reach", &failure)));
        }
        sleep(POLL_EVERY).await;
    }
    Ok(copy)
}

/// Reads at the first `revision`, because leases expire and take their keys with them.
async fn compare_keys(
    copy: &Cluster,
    state: &PrimaryState,
    revision: i64,
) -> Result<Option<String>, Failure> {
    let landmarks = state.keys().step_by(Landmarks::SPACING);
    let landmarks = landmarks.map(|(key, _)| Bytes::copy_from_slice(key)).collect();
    let all = KeyRange::from(Bytes::from_static(b"\0"));
    let mut pager = Pager::new(all, PageSize::adaptive(16), landmarks);
    let mut expected = state.keys();
    while let Some(request) = pager.request() {
        let options = over(&request.range, GetOptions::new());
        let options = options.with_revision(revision).with_limit(request.api_limit());
        let page = match copy.get_large(request.range.start(), options).await {
            Err(Failure::TooLarge(_)) if pager.shrink() => continue,
            page => page?,
        };
        for kv in page.kvs() {
            if expected.next() != Some((kv.key(), &key_meta(kv, state.digest_key()))) {
                return Ok(Some(format!("key {} or the one before it", kv.key().in_quotes())));
            }
        }
        let summary = PageSummary {
            keys: page.kvs().len(),
            bytes: page.kvs().iter().map(|kv| kv.key().len() + kv.value().len()).sum(),
            continues_after: page.kvs().last().filter(|_| page.more()).map(KeyValue::key),
        };
        pager.advance(&request, summary);
    }
    Ok(expected.next().map(|(key, _)| format!("key {}", key.in_quotes())))
}

/// A lease may be missing only if it can have expired since `began`.
async fn compare_leases(
    copy: &Cluster,
    state: &PrimaryState,
    began: Instant,
) -> Result<Option<String>, Failure> {
    let listed = BTreeSet::from_iter(copy.leases().await?);
    let elapsed = began.elapsed().as_secs().cast_signed();
    let mut lasting = state.leases().filter(|(_, lease)| lease.ttl() > elapsed);
    Ok(lasting.find(|(id, _)| !listed.contains(id)).map(|(id, _)| format!("lease {id}")))
}

async fn compare_users(copy: &Cluster, state: &PrimaryState) -> Result<Option<String>, Failure> {
    let expected = state.auth();
    let found = read_users_of(copy).await?;
    let users = expected.users().iter();
    let users = users.map(|(name, user)| (name.clone(), user.roles.iter().cloned().collect()));
    let is_same = found.users.into_iter().eq(users)
        && found.roles.keys().eq(expected.roles().keys())
        && copy.has_enabled_auth().await? == expected.is_enabled();
    Ok((!is_same).then(|| "its users, roles or auth".to_owned()))
}
