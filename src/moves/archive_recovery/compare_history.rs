//! Decides from the standby's ledger whether an archived state continues its history, if no link
//! between timelines says so. A cluster ID is no evidence: an emptied cluster gets it again.

use etcd_syncer_archive::read::{IntactState, LaterWrites, PastState};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::history::{Comparison, History};
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use itertools::Itertools as _;

use crate::context::clusters::Clusters;

#[derive(Clone, Copy)]
struct Evidence {
    keys: History,
    /// Whether the archived cluster has had one of the checkpoint's learners. `None` if the
    /// checkpoint has no learner, or the state has no members.
    shares_learner: Option<bool>,
    /// See [`LaterWrites::is_superseded`].
    is_superseded: bool,
}

impl Evidence {
    /// etcd derives a learner's ID from the time, whereas a script can create equal keys again.
    fn verdict(self) -> History {
        match self.shares_learner {
            _ if self.keys == History::Different => History::Different,
            Some(true) => History::Same,
            None if !self.is_superseded => self.keys,
            Some(false) | None => History::Unknown,
        }
    }
}

/// `archived` must have a later revision than the standby.
pub(super) async fn compare_history(
    clusters: &Clusters,
    archive: &LaterWrites,
    archived: &IntactState,
) -> Result<History, Fatal> {
    let is_superseded = archive.is_superseded(&archived.reached).await?;
    let mut standby = clusters.standby().await?;
    let recorded = clusters.recorded(&mut standby).await?;
    let scope = recorded.checkpoint.checked_scope()?;
    let learners = &recorded.checkpoint.learners;
    let membership = &archived.past.membership;
    let knows_members = !learners.is_empty() && membership.members().next().is_some();
    let evidence = Evidence {
        keys: compare_keys(&archived.past, &recorded.state, &scope)?,
        shares_learner: knows_members
            .then(|| learners.iter().any(|id| membership.has_ever_had(*id))),
        is_superseded,
    };
    Ok(evidence.verdict())
}

fn compare_keys(
    later: &PastState,
    replicated: &PrimaryState,
    scope: &Scope,
) -> Result<History, Fatal> {
    let revision = replicated.position().revision;
    let keys = later.state.keys();
    let keys = keys.filter(|(key, meta)| meta.created <= revision && scope.contains(key));
    // The ledger's digests have another key than the archive's.
    let keys = keys.map(|(key, meta)| {
        let digest = replicated.digest_key().digest(&later.value(meta)?);
        Ok((key, KeyMeta { digest, ..*meta }))
    });
    keys.process_results(|keys| Comparison::SameCluster.of_keys(keys, replicated))
}

#[cfg(test)]
mod tests {
    use super::History::{Different, Same, Unknown};
    use super::*;

    #[test]
    fn equal_keys_suffice_only_if_nothing_suggests_an_emptied_cluster() {
        for (keys, shares_learner, is_superseded, expected) in [
            (Same, None, false, Same),
            (Same, None, true, Unknown),
            (Same, Some(false), false, Unknown),
            (Unknown, None, false, Unknown),
            (Unknown, Some(true), true, Same),
            (Different, Some(true), false, Different),
        ] {
            let evidence = Evidence { keys, shares_learner, is_superseded };
            assert_eq!(evidence.verdict(), expected);
        }
    }
}
