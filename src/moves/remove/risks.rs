//! The checks before a removal, which ends the guard of the old primary and deletes a login with
//! role root. Neither cluster is changed.

use std::collections::BTreeSet;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Command, Message, Side, message};
use etcd_syncer_command::old_primary::primary_status::PrimaryStatus;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::plan::auth::ROOT;
use etcd_syncer_replica::{LedgerParts, auth_at, is_replaceable, read_guard_policy, state_at};
use etcd_syncer_roles::{End, Roles};
use etcd_syncer_status::Writability;
use futures_util::future::{self, OptionFuture};

use super::{Removal, RemovedStream};
use crate::context::assessment::split_brain;
use crate::context::clusters::Clusters;
use crate::preflight::assess::identify_old_primary;
use crate::preflight::remaining_clients::{ClientLeases, find_renewals, leases_in_scope};
use crate::preflight::remaining_writers::{RemainingWriters, default_quiet_period};

/// Returns warnings, which include the risks that `--force` accepts. Without that option, the error
/// has all risks, so that accepting one does not hide another.
pub(super) async fn check(base: &Clusters, removal: &Removal) -> Result<Vec<Message>, Fatal> {
    let mut risks = Vec::new();
    if base.standby.topology().is_pair() {
        risks.extend(check_roles(base, removal.plan.keys > 0).await?);
    }
    let mut promoted = Vec::new();
    for RemovedStream { clusters, promotion } in &removal.streams {
        promoted.extend(promotion.as_ref().map(|stored| (clusters, &stored.record.checkpoint)));
    }
    let old_primary = check_old_primary(base, &promoted).await?;
    risks.extend(old_primary.risks);
    for (clusters, last) in promoted {
        let deleted = &removal.plan.users;
        if let Some(risk) = root_lockout(clusters, last, deleted, &old_primary.locked_out).await? {
            risks.push(risk);
            break;
        }
    }
    let mut risks = risks.into_iter();
    let first = if base.force { None } else { risks.next() };
    let Some(first) = first else {
        return Ok(risks.chain(old_primary.blind_spot.map(Message::plain)).collect());
    };
    let all = risks.fold(first, |all, risk| all.with_hint(message!["also, ", risk]));
    Err(Fatal::new(Cause::Failed, all))
}

/// Fails unless the remaining site is the primary. Returns the risk if the other one may be too.
async fn check_roles(base: &Clusters, has_records: bool) -> Result<Option<Message>, Fatal> {
    let survey = base.surveyor().read().await;
    let roles = survey.roles();
    let is_primary = match roles {
        Roles::Protected(primary) | Roles::Replaced(primary) | Roles::Presumed(primary) => {
            primary == End::Target
        }
        // Deleting the records leaves the roles undecided, also if the removal is interrupted.
        Roles::Undecided => survey.serves_alone(End::Target) || !has_records,
        Roles::Rejoining(_) | Roles::Moving(_) => false,
    };
    survey.require(is_primary, "remove etcd-syncer")?;
    let other = &survey.source.name;
    Ok(if let Roles::Presumed(_) = roles {
        Some(unreadable(survey.summary(), other))
    } else {
        survey.has_split_brain().then(|| split_brain().message)
    })
}

fn unreadable(finding: impl Into<Message>, other: &str) -> Message {
    let risk = message![
        finding.into(),
        hint = "start {other}, so that it can be checked for clients and writes",
        hint = "if it is permanently lost, pass --force: nothing freezes it if it returns"
    ];
    risk.with_id("old-primary-unreadable")
}

#[derive(Default)]
struct OldPrimary {
    risks: Vec<Message>,
    /// Why clients that only try to write cannot be ruled out. The removal does them no harm.
    blind_spot: Option<String>,
    /// The users that got a random password when this cluster was promoted. The next move has
    /// passed that password on, unless the operator had set another.
    locked_out: BTreeSet<String>,
}

/// Finds what the guard still protects against: writes to the old primary, and its clients, whose
/// locks would expire in the new one.
async fn check_old_primary(
    base: &Clusters,
    promoted: &[(&Clusters, &Checkpoint)],
) -> Result<OldPrimary, Fatal> {
    let mut connection = base.connect_standby().await?;
    let standby = &mut connection.standby;
    let mut found = OldPrimary::default();
    let mut guarded = Vec::new();
    // With sites, the roles have shown whether the old primary may accept writes.
    let mut must_be_frozen = false;
    let mut was_frozen = true;
    for &(clusters, last) in promoted {
        let policy = read_guard_policy(standby, &clusters.stream).await?;
        if policy == Some(GuardPolicy::Freeze) && !base.standby.topology().is_pair() {
            must_be_frozen = true;
            was_frozen &= last.frozen.is_some();
        }
        if policy.is_some() && clusters.primary.is_some() {
            guarded.push((clusters, last));
        }
    }
    let queried = base.primary.as_ref().filter(|_| !guarded.is_empty());
    let mut primary = PrimaryStatus::query(queried).await;
    primary.disregard_new_primary(connection.cluster);
    if let Some((clusters, last)) = guarded.first().filter(|_| must_be_frozen) {
        let survey = clusters.surveyor().read().await;
        identify_old_primary(clusters, &survey, last, &mut primary).await?;
        found.risks.extend(primary.accepts_writes().then(|| split_brain().message));
    }
    let Some(member) = primary.serving() else {
        let finding = "--primary-endpoints is unset, or leads to no quorum of the old primary";
        found.risks.extend((!was_frozen).then(|| unreadable(finding, "the old primary")));
        return Ok(found);
    };
    if let Some(site) = queried.filter(|_| base.standby.topology().is_pair()) {
        let site = Clusters::of_standby(site.clone(), base.stream.clone());
        found.locked_out = locked_out_in(&site).await?;
    }
    let old = base.connect_primary().await?;
    let is_frozen = primary.writability() == Writability::FROZEN;
    let writers = is_frozen.then(|| RemainingWriters::begin(&old, default_quiet_period()));
    let writers = OptionFuture::from(writers).await;
    let mut leases = ClientLeases::new();
    for (clusters, last) in guarded {
        let state = state_at(standby, &clusters.stream, last, LedgerParts::Everything).await?;
        leases.extend(leases_in_scope(&state, &last.checked_scope()?));
    }
    let (renewals, writes) = future::join(
        find_renewals(&old.member(member.endpoint), &leases),
        OptionFuture::from(writers.as_ref().map(RemainingWriters::observe)),
    )
    .await;
    let renewals = renewals?;
    let observed = writes.unwrap_or_default();
    let risk = if let Some(clients) = renewals.found.or(observed.found) {
        let hint = "move or stop those clients";
        Some(message!["{clients}", hint = hint].with_id("clients-left-behind"))
    } else {
        let hint = "run this command again after that time";
        renewals
            .undecided
            .map(|leases| message!["{leases}", hint = hint].with_id("clients-unknown"))
    };
    found
        .risks
        .extend(risk.map(|risk| risk.with_hint("with --force, their locks can get two owners")));
    found.blind_spot = observed.unknown;
    Ok(found)
}

/// The users whose passwords `site` lacked when it was promoted.
async fn locked_out_in(site: &Clusters) -> Result<BTreeSet<String>, Fatal> {
    let mut standby = site.standby().await?;
    let Some(promotion) = site.promotion(&mut standby).await? else {
        return Ok(BTreeSet::new());
    };
    let (_, locked_out) = auth_at(&mut standby, &site.stream, &promotion.checkpoint).await?;
    Ok(locked_out)
}

/// The risk that `deleted` has the only user with role root that can log in.
async fn root_lockout(
    clusters: &Clusters,
    last: &Checkpoint,
    deleted: &[String],
    locked_out_earlier: &BTreeSet<String>,
) -> Result<Option<Message>, Fatal> {
    let mut connection = clusters.connect_standby().await?;
    let login = connection.config.session.user().unwrap_or_default();
    if !deleted.contains(&login) || !is_replaceable(&mut connection.standby, &login).await? {
        return Ok(None);
    }
    let mut remaining = connection.standby.cluster().users().await?;
    remaining.retain(|user| !deleted.contains(user));
    let (auth, unreplicated) = auth_at(&mut connection.standby, &clusters.stream, last).await?;
    let locked_out = &unreplicated | locked_out_earlier;
    let has_other_admin = auth.users().iter().any(|(name, user)| {
        let is_admin = user.roles.iter().any(|role| role == ROOT);
        is_admin && !locked_out.contains(name) && remaining.contains(name)
    });
    if !locked_out.contains(ROOT) || has_other_admin {
        return Ok(None);
    }
    let change = Command::etcdctl(Side::Standby, "user passwd root");
    let risk = message![
        "a move has given user root a random password, and etcd-syncer's user is the only other \
         one with role root",
        hint = "unless you have set root's password since, run ",
        clusters.standby.connection_flags.connect_as(Some(&login), change),
        hint = "then run this command again with --force"
    ];
    Ok(Some(risk.with_id("root-locked-out")))
}
