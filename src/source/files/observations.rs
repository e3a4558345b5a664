//! Reads the evidence for `one_history` from a replay's databases, logs and checkpoint. IO.

use std::path::Path;

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::log_position::MemberIds;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase, RecordedLearner};
use etcd_syncer_model::pipeline::entry::{self, Committed, Op};
use etcd_syncer_model::pipeline::resolve::{PrimaryState, ResolverSettings, Rules};
use etcd_syncer_model::snapshot::{Contents, DbFile};

use super::input::{ReplayFiles, unreadable};
use super::offline::{ComparedKeys, MemberDir, OfflineResolver};
use super::one_history::Observation;

/// An input that has the primary's state as of one entry.
#[derive(Clone, Copy)]
pub(super) enum StateInput<'a> {
    /// A new cluster, before its first entry.
    Empty,
    Database {
        path: &'a Path,
        file: &'a DbFile,
        contents: &'a Contents,
    },
    Standby {
        checkpoint: &'a Checkpoint,
        state: &'a PrimaryState,
    },
}

impl StateInput<'_> {
    /// The evidence that needs no keys.
    pub(super) fn observation(&self) -> Observation<'static> {
        match self {
            Self::Empty => Observation::default(),
            Self::Database { contents, .. } => of_database(contents),
            Self::Standby { checkpoint, .. } => of_checkpoint(checkpoint),
        }
    }

    /// Loads the state, with the values of the `compared` keys if the input has them.
    fn load(
        &self,
        settings: &ResolverSettings,
        compared: ComparedKeys,
    ) -> Result<OfflineResolver, Fatal> {
        match self {
            Self::Empty => Ok(OfflineResolver::empty(settings.clone(), compared)),
            Self::Database { path, file, contents } => {
                OfflineResolver::of_database(file, contents, settings.clone(), compared)
                    .map_err(|error| unreadable(path, &error.into()))
            }
            Self::Standby { state, .. } => Ok(OfflineResolver::new((*state).clone(), compared)),
        }
    }
}

pub(super) fn of_database(contents: &Contents) -> Observation<'static> {
    let cluster = &contents.cluster;
    let members = cluster.members.iter().map(|member| member.id);
    Observation {
        index: contents.raft.index,
        term: contents.raft.term,
        revision: Some(contents.revision),
        // A restored database may still list the members of the cluster that it was taken from.
        all_members: Some(members.chain(cluster.removed.iter().copied()).collect()),
        ..Observation::default()
    }
}

fn of_checkpoint(checkpoint: &Checkpoint) -> Observation<'static> {
    // The other members may have been copied from a restored database.
    let mut learners = checkpoint.learners.clone();
    learners.retain(|learner| match checkpoint.member {
        RecordedLearner::None => false,
        RecordedLearner::Member(own) => *learner == own,
        RecordedLearner::Diverged => true,
    });
    Observation {
        index: checkpoint.index,
        // Term 0 was stored for a database that has none.
        term: Some(checkpoint.term).filter(|term| term.0 > 0),
        fingerprint: checkpoint.fingerprint,
        // An installation advances the revision before the index.
        revision: (checkpoint.phase == Phase::Streaming).then_some(checkpoint.revision),
        members: MemberIds { voters: Vec::new(), learners },
        ..Observation::default()
    }
}

pub(super) fn of_entry(committed: &Committed) -> Observation<'static> {
    let has_no_id = entry::decode(committed).is_ok_and(|entry| {
        entry.op == Op::Empty || matches!(entry.op, Op::ConfChange(change) if change.id == 0)
    });
    Observation {
        index: committed.index,
        term: Some(committed.term),
        fingerprint: Some(Fingerprint::of(&committed.data)),
        is_unique_entry: !has_no_id,
        ..Observation::default()
    }
}

/// What a log shows about the entry `index`, which the log need not contain.
pub(super) fn of_log(dir: &MemberDir, index: RaftIndex) -> Result<Observation<'static>, Fatal> {
    let mut observation = Observation { index, ..Observation::default() };
    if (dir.wal().first()..=dir.last().index).contains(&index)
        && let Some(entry) = dir.entries(index, index)?.next()
    {
        observation = of_entry(&entry?);
    }
    observation.term = dir.wal().term_of(index);
    Ok(observation)
}

/// The states of two inputs, as close to one index as the log brings them.
pub(super) struct Rehearsal {
    pub(super) earlier: OfflineResolver,
    pub(super) later: OfflineResolver,
}

impl ReplayFiles {
    /// Applies the entries between the inputs to the earlier one, in memory. Stops where the log
    /// ends, or at an entry that cannot be evaluated without a standby.
    pub(super) fn rehearse(
        &self,
        mut inputs: [StateInput<'_>; 2],
        settings: &ResolverSettings,
    ) -> Result<Rehearsal, Fatal> {
        inputs.sort_by_key(|input| input.observation().index);
        let [from, to] = inputs.map(|input| input.observation().index);
        let recovery = self.recovery.as_ref();
        let entries = || {
            let log = recovery.map(|recovery| recovery.entries_between(from, to));
            Ok::<_, Fatal>(log.transpose()?.into_iter().flatten())
        };
        let mut compared = ComparedKeys::default();
        for committed in entries()? {
            compared.scan(&committed?.entry);
        }
        let mut earlier = inputs[0].load(settings, compared)?;
        earlier.set_rules(settings.rules);
        if let Some(recovery) = recovery
            && let Some(membership) = recovery.membership_at(from)?
        {
            earlier.set_voters(membership.conf_state().voters.len().max(1));
        }
        for committed in entries()? {
            let committed = committed?;
            let version = self.version_at(committed.entry.index);
            if let Some(rules) = version.and_then(|version| Rules::of(version).ok()) {
                earlier.set_rules(rules);
            }
            // The replay itself reports such an entry, if it reaches it.
            let entry = entry::decode(&committed.entry);
            if !entry.is_ok_and(|entry| earlier.apply(&entry).is_ok()) {
                break;
            }
            if let Some(members) = committed.members {
                earlier.set_voters(members.voters.len());
            }
        }
        let later = inputs[1].load(settings, ComparedKeys::default())?;
        Ok(Rehearsal { earlier, later })
    }
}
