//! What a planned promotion finds out while the stream goes on. IO.

use std::collections::{BTreeMap, BTreeSet};

use super::claim::Wanted;
use super::moved::Moved;
use super::recorded::known;
use super::standby::Standby;
use crate::etcd::ids::{LeaseId, Revision};
use crate::exit::{Exit, Fatal};
use crate::pipeline::scope::Scope;

/// The leases of a stream that goes on, with their TTLs in seconds.
pub async fn leases_of<S: Standby>(
    standby: &mut S,
    stream: &str,
) -> Result<BTreeMap<LeaseId, i64>, Fatal> {
    let state = known(standby, stream, Wanted::Leases).await?.state;
    let leases = state.leases();
    Ok(leases.map(|(id, lease)| (id, lease.ttl())).collect())
}

/// What a standby cannot give clients that the primary could.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shortfall {
    /// How many keys with a lease an aligned standby created in other revisions than the primary,
    /// so that locks and elections by them would be lost; None if it has revisions of its own
    /// anyway.
    pub strayed: Option<u64>,
    /// True if clients can notice that revisions were merged.
    pub is_merged: bool,
    /// Users whose password it does not have.
    pub locked_out: BTreeSet<String>,
}

/// Looks at what clients would lack now.
pub async fn shortfall<S: Standby>(standby: &mut S, stream: &str) -> Result<Shortfall, Fatal> {
    let known = known(standby, stream, Wanted::Everything).await?;
    let locked_out = known.not_carried;
    if !known.checkpoint.aligned {
        return Ok(Shortfall {
            strayed: None,
            is_merged: false,
            locked_out,
        });
    }
    let scope = Scope::new(known.checkpoint.scope.clone())
        .map_err(|error| Fatal::new(Exit::ForeignCheckpoint, error))?;
    // Without a merge no key can have moved.
    let moved = match known.checkpoint.merged {
        Some(_) => Moved::find(standby, &scope, &known.state, Revision(known.written_at)).await?,
        None => Moved::default(),
    };
    Ok(Shortfall {
        strayed: Some(moved.strayed),
        is_merged: known.checkpoint.lacks_history() || !moved.keys.is_empty(),
        locked_out,
    })
}
