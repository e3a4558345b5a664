//! Lists the ways in which the promoted standby would differ from the primary. `promote` and
//! `switch` print them before they prompt for confirmation. Changes nothing.

use itertools::Itertools as _;

use super::assessment::Assessment;
use super::clusters::Clusters;
use super::refuse_stray_writes;
use crate::client::Failure;
use crate::exit::Fatal;
use crate::pipeline::scope::Scope;
use crate::replica::promoted_user;
use crate::standby::shared::{Copies, KeySample};
use crate::standby::{Auth as _, EtcdStandby};
use crate::text::Escape as _;

const RESTORED: &str =
    "has another history, as after a restore: nothing is brought over from its members";

#[derive(Debug, serde::Serialize)]
pub struct Caveat {
    /// `primary`, `keys` or `users`.
    pub subject: &'static str,
    pub text: String,
}

/// `is_planned` is true for a switchover, which reads the users of a watched primary itself.
pub async fn caveats(
    clusters: &Clusters,
    known: &Assessment,
    is_planned: bool,
) -> Result<Vec<Caveat>, Fatal> {
    let scope = known.checkpoint.checked_scope()?;
    if known.promotion.is_some() {
        return Ok(Vec::new());
    }
    let mut statuses = known.primary.statuses();
    let is_restored = statuses.any(|status| status.is_of_other_history(&known.checkpoint));
    let mut caveats = vec![("primary", is_restored.then(|| RESTORED.to_owned()))];
    // A switchover has already waited for the repair of stray writes, unless the primary was
    // frozen.
    if !is_planned || known.checkpoint.frozen.is_some() {
        caveats.push((
            "keys",
            Box::pin(refuse_stray_writes::caveat(clusters)).await?,
        ));
    }
    if scope.is_shared() || known.checkpoint.source.traits().polls_users_and_leases {
        let (mut standby, _) = clusters.standby().await?;
        let users = if scope.is_shared() {
            caveats.push((
                "keys",
                Box::pin(shadowed(&standby, &clusters.stream, &scope)).await?,
            ));
            Some(shared_users_caveat(standby.is_auth_enabled().await?))
        } else if is_planned {
            Box::pin(removed_users_caveat(clusters, &mut standby)).await?
        } else {
            Some(polled_users_caveat(standby.is_auth_enabled().await?))
        };
        caveats.push(("users", users));
    }
    let caveats = caveats.into_iter();
    let caveats = caveats.filter_map(|(subject, text)| text.map(|text| Caveat { subject, text }));
    Ok(caveats.collect())
}

/// Warns about keys of a shared scope that another client wrote in the standby. A promotion keeps
/// those, but takes over the keys of other streams.
async fn shadowed(
    standby: &EtcdStandby,
    stream: &str,
    scope: &Scope,
) -> Result<Option<String>, Failure> {
    let (copies, cluster) = (Copies::of(stream), standby.cluster());
    let survey = copies.survey(cluster, scope.standby_ranges()).await?;
    let mut owned = copies.owned(cluster, &survey.shadowed).await?;
    owned.retain(|_, (_, owner)| !owner.is_stream());
    let keys = KeySample::of(owned.keys());
    Ok((keys.count > 0).then(|| {
        format!(
            "THE PRIMARY'S VALUE AND LEASE ARE LOST for {keys}, as another writer's key stands in \
             the place. Delete that key in the standby first if the primary's is to count"
        )
    }))
}

fn shared_users_caveat(has_auth: bool) -> String {
    let then = match has_auth {
        true => "moved clients need users of the standby",
        false => "THE STANDBY OPENS WITHOUT AUTH",
    };
    format!("a shared stream copies none: {then}")
}

/// Warns that a watch source has the users only as of its last poll. With role root, the watch
/// would have enabled auth in the standby when the primary did.
fn polled_users_caveat(has_auth: bool) -> String {
    let then = match has_auth {
        true => "A watch without role root copies none",
        false => "THE STANDBY OPENS WITHOUT AUTH: a watch without role root does not enable it",
    };
    format!("as of the watch's last poll, unless a member gives a snapshot. {then}")
}

/// Lists the standby's users that a switchover would remove. A watch without role root leaves the
/// standby's users unchanged, but a switchover replaces them with the primary's.
async fn removed_users_caveat(
    clusters: &Clusters,
    standby: &mut EtcdStandby,
) -> Result<Option<String>, Fatal> {
    let theirs = EtcdStandby::new(clusters.connect_primary().await?)
        .users()
        .await?;
    if theirs.is_empty() {
        return Ok(None);
    }
    let ours = &clusters.standby.user;
    let mut removed = standby.users().await?;
    removed.retain(|user| !theirs.contains(user) && user != ours && *user != promoted_user(ours));
    Ok((!removed.is_empty()).then(|| {
        let names = removed.iter().map(|user| user.in_quotes()).join(", ");
        format!("the primary's replace the standby's, with their passwords. THIS REMOVES {names}")
    }))
}
