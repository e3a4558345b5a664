//! What a promotion does outside its streams' keys, in a standby that others use: the caveats about
//! users, auth and history. Neither cluster is changed.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_model::pipeline::plan::auth::{UserSelection, users_without_access};
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby, read_users};
use etcd_syncer_replica::{Tenancy, is_replaceable, promoted_user};

use super::lockouts;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::caveat::Caveat;

/// The subject of the caveats that the final report repeats.
pub(crate) const OWNERSHIP: &str = "ownership";

const NO_USERS: &str = "this stream has --users=none: clients must log in as users of the standby";
const NO_AUTH: &str = "THE STANDBY OPENS WITHOUT AUTH, because enabling auth could lock out its \
                       other clients";
const RAISES: &str = "the promotion raises the revision of the whole standby, also for its other \
                      clients";

/// The caveats about the users of one stream, or `None` if it has the standby to itself.
pub(crate) async fn users(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<Option<Vec<Caveat>>, Fatal> {
    let mut standby = clusters.standby().await?;
    let found = Tenancy::of_stream(standby.cluster(), &clusters.stream, &assessment.checkpoint);
    let Some(mut tenancy) = found.await? else {
        return Ok(None);
    };
    let auth = clusters.recorded(&mut standby).await?.state.auth().clone();
    let lacks_auth = auth.is_enabled() && !standby.is_auth_enabled().await?;
    let mut may_enable = false;
    let mut lockout = None;
    let mut texts = if tenancy.selection() == UserSelection::None {
        vec![NO_USERS.into()]
    } else if !auth.is_used() {
        let is_guest = !tenancy.neighbours().await?.is_empty();
        return Ok(is_guest.then(Vec::new));
    } else {
        tenancy.inherit(&auth);
        let store = read_users(&mut standby).await?;
        let share = tenancy.share(&auth, &store, &clusters.standby.user).await?.share;
        if share.managed.is_none() {
            return Ok(None);
        }
        may_enable = share.wanted.is_enabled();
        if auth.is_enabled() && !lacks_auth {
            let users =
                users_without_access(&auth, &store, &assessment.checkpoint.checked_scope()?);
            lockout = lockouts::missing_roles(clusters, &users);
        }
        share.warnings()
    };
    texts.extend((lacks_auth && !may_enable).then(|| NO_AUTH.into()));
    let caveats = texts.into_iter().map(|text| Caveat::new(OWNERSHIP, text));
    let login = replaced_login(clusters, &mut standby).await?;
    Ok(Some(caveats.chain(lockout).chain(login).collect()))
}

/// The administrator of a shared cluster has created the stream's user, and may use it again.
async fn replaced_login(
    clusters: &Clusters,
    standby: &mut EtcdStandby,
) -> Result<Option<Caveat>, Fatal> {
    let Some(user) = clusters.user().filter(|_| !clusters.sharing.has_other_streams) else {
        return Ok(None);
    };
    let old = user.in_quotes();
    let new = promoted_user(user).in_quotes();
    let text = format!("the promotion replaces user {old} by {new}, with the same password");
    let is_replaced = is_replaceable(standby, user).await?;
    Ok(is_replaced.then(|| Caveat::new("login", text)))
}

/// The caveat about the history of clients and streams that do not take part in the move.
pub(crate) async fn history(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<Option<Caveat>, Fatal> {
    let standby = clusters.standby().await?;
    let found = Tenancy::of_stream(standby.cluster(), &clusters.stream, &assessment.checkpoint);
    let Some(mut tenancy) = found.await? else {
        return Ok(None);
    };
    let sharing = clusters.sharing;
    if !sharing.has_other_streams && !tenancy.neighbours().await?.has_residents {
        return Ok(None);
    }
    let text = if sharing.keeps_history {
        message!["{RAISES}; their history is kept"]
    } else {
        message![
            "{RAISES}, and compacts their history: their reads and watches at older revisions fail",
            hint = "to keep that history, restart the stream with --compaction=none"
        ]
    };
    Ok(Some(Caveat::new("history", text)))
}
