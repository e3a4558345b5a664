//! The invariants that the simulation checks for every seed.

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_fakes::fake_standby::RecordedState;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::{CommittedEntry, reserved};

use crate::crash::connection::{Counted, FaultyConnection};
use crate::crash::instance::claim_standby;
use crate::crash::primary::{Primary, StateAfterEntry};

fn stored(connection: &FaultyConnection) -> Result<Checkpoint> {
    let standby = connection.keys.state();
    Ok(Checkpoint::decode(standby.history.last().context("no checkpoint")?)?)
}

/// Checks that the learner acknowledges only entries that are durable in the standby.
pub(super) fn check_response(response: &Message, connection: &FaultyConnection) -> Result<()> {
    if !response.reject && response.index > 0 {
        let held = stored(connection)?.index.0;
        ensure!(
            response.index <= held,
            "acknowledged {}, with {held} in the standby",
            response.index
        );
    }
    Ok(())
}

/// Compares the standby's history and ledger with the committed log. Returns the number of
/// revisions that had to match exactly.
pub(super) async fn check_standby(
    log: Vec<CommittedEntry>,
    connection: &FaultyConnection,
) -> Result<u64> {
    let primary = Primary::new(log, &[]);
    let last = stored(connection)?;
    let moments = connection.keys.state().moments.take().context("no history")?;
    for moment in &moments {
        let index = Checkpoint::decode(&moment.checkpoint)?.index;
        ensure!(has_content(moment, primary.at(index)), "other keys at index {index}");
    }
    let mut exact = 0;
    let by_revision = |after: &StateAfterEntry| after.state.position().revision;
    for same in primary.after.chunk_by(|a, b| by_revision(a) == by_revision(b)) {
        let revision = by_revision(&same[0]);
        let is_merged =
            last.merged().is_some_and(|merged| (merged.first..=merged.last).contains(&revision));
        let moment = moments.iter().rfind(|moment| moment.revision <= revision.0);
        if let Some(moment) =
            moment.filter(|_| last.is_aligned() && !is_merged && revision <= last.revision)
        {
            ensure!(has_content(moment, &same[0]), "other keys at revision {revision}");
            exact += 1;
        }
    }
    let next =
        claim_standby(FaultyConnection::new(connection.keys.clone(), Counted::Writes, [])).await?;
    let found = ledger(next.state());
    let wanted = ledger(&primary.at(last.index).state);
    ensure!(found == wanted, "the ledger has {found:?}, the primary {wanted:?}");
    Ok(exact)
}

fn has_content(moment: &RecordedState, primary: &StateAfterEntry) -> bool {
    let ours = reserved::range();
    let found = moment.keys.iter().map(|(key, kept)| (key, &kept.value));
    let wanted = primary.content.iter().filter(|(key, _)| !ours.contains(key));
    found.filter(|(key, _)| !ours.contains(key)).eq(wanted)
}

/// The comparable part of the ledger. Omits digests, because each stream has its own digest key.
fn ledger(state: &PrimaryState) -> impl PartialEq + std::fmt::Debug {
    let keys = state
        .keys()
        .map(|(key, meta)| (key.to_vec(), meta.created, meta.modified, meta.version, meta.lease));
    let leases = state.leases().map(|(id, lease)| (id, lease.ttl()));
    let roles = state.auth().roles().keys();
    (state.position(), Vec::from_iter(keys), Vec::from_iter(leases), Vec::from_iter(roles))
}
