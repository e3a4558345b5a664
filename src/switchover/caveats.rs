//! The ways in which a promoted standby would not be the primary, to be told before the operator
//! agrees. Changes nothing. IO.

use itertools::Itertools as _;

use super::clusters::Clusters;
use super::known::Assessment;
use super::strays;
use crate::client::Failure;
use crate::exit::Fatal;
use crate::pipeline::scope::Scope;
use crate::replica::promoted_user;
use crate::replica::standby::shared::{Copies, Sample};
use crate::replica::standby::{Auth as _, Etcd};
use crate::text::Escape as _;

const RESTORED: &str =
    "has another history, as after a restore: nothing is brought over from its members";

#[derive(Debug, serde::Serialize)]
pub struct Caveat {
    /// `primary`, `keys` or `users`.
    pub subject: &'static str,
    pub text: String,
}

/// `is_planned`: for a switch-over, which reads the users of a watched primary itself.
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
    // A switchover has waited for their repair, unless it found the primary frozen.
    if !is_planned || known.checkpoint.frozen.is_some() {
        caveats.push(("keys", Box::pin(strays::caveat(clusters)).await?));
    }
    if scope.is_shared() || known.checkpoint.is_watched() {
        let (mut standby, _) = clusters.standby().await?;
        let users = if scope.is_shared() {
            caveats.push((
                "keys",
                Box::pin(shadowed(&standby, &clusters.stream, &scope)).await?,
            ));
            Some(uncopied(standby.is_auth_enabled().await?))
        } else if is_planned {
            Box::pin(replaced(clusters, &mut standby)).await?
        } else {
            Some(polled(standby.is_auth_enabled().await?))
        };
        caveats.push(("users", users));
    }
    let caveats = caveats.into_iter();
    let caveats = caveats.filter_map(|(subject, text)| text.map(|text| Caveat { subject, text }));
    Ok(caveats.collect())
}

/// Keys that a client wrote in the standby stay; those of other streams are taken over.
async fn shadowed(standby: &Etcd, stream: &str, scope: &Scope) -> Result<Option<String>, Failure> {
    let (copies, cluster) = (Copies::of(stream), standby.cluster());
    let survey = copies.survey(cluster, scope.standby_ranges()).await?;
    let mut owned = copies.owned(cluster, &survey.shadowed).await?;
    owned.retain(|_, (_, owner)| !owner.is_stream());
    let keys = Sample::of(owned.keys());
    Ok((keys.count > 0).then(|| {
        format!(
            "THE PRIMARY'S VALUE AND LEASE ARE LOST for {keys}, as another writer's key stands in \
             the place. Delete that key in the standby first if the primary's is to count"
        )
    }))
}

fn uncopied(has_auth: bool) -> String {
    let then = match has_auth {
        true => "moved clients need users of the standby",
        false => "THE STANDBY OPENS WITHOUT AUTH",
    };
    format!("a shared stream copies none: {then}")
}

/// A watch with role root would have enabled auth in the standby along with the primary.
fn polled(has_auth: bool) -> String {
    let then = match has_auth {
        true => "A watch without role root copies none",
        false => "THE STANDBY OPENS WITHOUT AUTH: a watch without role root does not enable it",
    };
    format!("as of the watch's last poll, unless a member gives a snapshot. {then}")
}

/// A watch without role root has left the standby's users alone, and a switch-over does not.
async fn replaced(clusters: &Clusters, standby: &mut Etcd) -> Result<Option<String>, Fatal> {
    let theirs = Etcd::new(clusters.connect().await?).users().await?;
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
