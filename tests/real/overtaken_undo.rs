//! Changes keys and leases between the preview of an `undo` and its writes.

use anyhow::{Result, ensure};
use etcd_client::{DeleteOptions, PutOptions};
use etcd_syncer_archive::read::{Reader, Selection};
use etcd_syncer_archive::{Location, Store, Target};
use etcd_syncer_harness::{Archive, Cluster, STREAM, Version, read_keys, standby};
use etcd_syncer_history::undo::{Decision, Extent, Obstacle, Outcome, Overwrite, Reason, Undo};
use etcd_syncer_net::client::auth_session::AuthSession;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_or_lease_that_changes_after_the_preview_is_left_alone() -> Result<()> {
    let primary = Cluster::builder(Version::V3_4).extra_args(["--max-txn-ops=4"]).start().await?;
    let archive = Archive::in_directory()?;
    let mut client = primary.client().await?;
    let early = client.lease_grant(600, None).await?.id();
    let late = client.lease_grant(600, None).await?.id();
    for (key, lease) in [("a", 0), ("b", 0), ("c", 0), ("d", early), ("e", late), ("f", 0)] {
        client.put(key, "old", Some(PutOptions::new().with_lease(lease))).await?;
    }
    archive.attach(&primary, None, &[]).await?.kill()?;
    client.delete("a", Some(DeleteOptions::new().with_from_key())).await?;
    client.put("c", "new", None).await?;
    client.lease_revoke(early).await?;

    let store = Store::open(&Location::parse(&archive.url).unwrap(), STREAM).unwrap();
    let reader = Reader::open(store, None, None).await?;
    let live = standby(primary.client_endpoints(), AuthSession::new(None));
    let all = Selection::new(&[], &[]).unwrap();
    let undo =
        Box::pin(Undo::of_archive(&reader, &all, Extent::Until(Target::Latest), None)).await?;
    let mut plan = undo.preview(live.cluster(), Overwrite::Damaged, |_| false, |_, _| ()).await?;
    let (create, skip) = (&Decision::CREATE, &Decision::Skip(Reason::LeaseExpired));
    let decisions = plan.items.iter().map(|item| &item.decision);
    ensure!(decisions.eq([create, create, &Decision::Overwrite, skip, create, create]));
    for (key, value) in [("b", "newer"), ("c", "newer"), ("f", "old")] {
        client.put(key, value, None).await?;
    }
    client.lease_revoke(late).await?;
    plan.apply(live.cluster()).await?;
    let (restored, conflict) = (&Outcome::Restored, &Outcome::Failed(Obstacle::Conflict));
    let expired = &Outcome::Skipped(Reason::LeaseExpired);
    let outcomes = plan.items.iter().filter_map(|item| item.outcome.as_ref());
    ensure!(outcomes.eq([restored, conflict, conflict, expired, restored]));
    let values = read_keys(&client).await?.1.into_values().map(|stored| stored.value);
    ensure!(values.eq(["old", "newer", "newer", "old"].map(str::as_bytes)));
    Ok(())
}
