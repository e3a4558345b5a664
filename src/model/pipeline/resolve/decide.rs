//! Decides the effect of an entry under every way in which the primary's members may have applied
//! it, and fails if the results differ without a known majority.
//!
//! Members can differ in their etcd version, in their active alarm layers, in whether they proposed
//! the entry, and in whether they read a stale user record.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use itertools::iproduct;

use super::apply_checks::ApplyChecks;
use super::auth::{AdminRequest, Password, User};
use super::dispatch;
use super::effect::{Decision, Effect};
use super::error::{NoEffect, ResolveProblem};
use super::request_class::RequestClass;
use super::resolved::{Cause, Disagreement};
use super::state::{CandidateVersions, PrimaryState};
use super::values::Values;
use super::version_rules::Rules;
use super::way::{Applier, Way};
use crate::pipeline::entry::Entry;

/// The decision of the majority of members, and whether other members may have decided differently.
#[derive(Debug)]
pub(super) struct Decided {
    pub(super) decision: Decision,
    pub(super) disagreement: Option<Disagreement>,
}

/// Every way that may be the majority's for this entry.
pub(super) fn possible_ways(state: &PrimaryState, entry: &Entry) -> Vec<Way> {
    let candidates = state.candidate_versions.iter();
    let others = candidates.flat_map(|candidates| &candidates.others);
    let mut ways = Vec::new();
    for rules in others.map(|(_, rules)| *rules).chain([state.settings.rules]) {
        let mut alarms = state.alarms.candidates(&rules);
        if alarms.is_decidable {
            alarms.layers.truncate(1);
        }
        let views = views(state, &rules, RequestClass::of(&entry.op));
        let other_view = views.other.filter(|_| !views.is_decidable);
        let views = [views.reference].into_iter().chain(other_view);
        let lost_root = stale_root_role(state, &rules, entry).filter(|root| *root);
        let roots = [None].into_iter().chain(lost_root.map(Some));
        for (layers, view, root, passes) in iproduct!(alarms.layers, views, roots, [true, false]) {
            ways.push(Way { rules, layers, view, root, passes: Some(passes) });
        }
    }
    ways
}

/// Decides an entry under every candidate version. Fails if the versions disagree.
pub(super) fn decide(
    state: &PrimaryState,
    values: &Values,
    entry: &Entry,
) -> Result<Decided, ResolveProblem> {
    let mut decided = decide_by_rules(state, &state.settings.rules, values, entry);
    let Some(CandidateVersions { first, others }) = &state.candidate_versions else {
        return decided;
    };
    let is_about_patches = patches_may_differ(state, entry);
    let mut lines = BTreeSet::from([first.major_minor()]);
    for (other, rules) in others {
        if !lines.insert(other.major_minor()) && !is_about_patches {
            continue;
        }
        let theirs = decide_by_rules(state, rules, values, entry);
        decided = match (decided, theirs) {
            (Ok(ours), Ok(theirs)) if let Some(needs) = needs(&ours.decision, &theirs.decision) => {
                Ok(needs)
            }
            (Ok(ours), Ok(theirs)) if ours.decision.agrees_with(&theirs.decision) => Ok(ours),
            (Err(ours), Err(theirs)) if ours == theirs => Err(ours),
            _ => {
                let first = *first;
                let other = *other;
                return Err(ResolveProblem::VersionsDiffer { first, other });
            }
        };
    }
    decided
}

/// True if patches of the same minor version may apply the entry differently. Patches differ in
/// permission checks, in the requests that alarms reject, in compaction, and in whether all their
/// request fields are known.
fn patches_may_differ(state: &PrimaryState, entry: &Entry) -> bool {
    let request = RequestClass::of(&entry.op);
    let is_special = matches!(
        request,
        RequestClass::Admin(_) | RequestClass::Alarm(_) | RequestClass::Compaction(_)
    );
    is_special
        || entry.left_out.fields
        || state.auth.is_enabled()
        || state.alarms.raised().len() > 0
}

impl PrimaryState {
    /// True if the entry is an auth change that members may have accepted from any user. Up to 3.5,
    /// raising an alarm removes the auth layer.
    pub(in crate::pipeline) fn is_unchecked_auth_change(&self, entry: &Entry) -> bool {
        let candidates = self.alarms.candidates(&self.settings.rules);
        self.auth.is_enabled()
            && candidates.layers.iter().any(|layers| !layers.auth)
            && matches!(RequestClass::of(&entry.op), RequestClass::Admin(_))
    }
}

/// Decides an entry under the rules of one version.
fn decide_by_rules(
    state: &PrimaryState,
    rules: &Rules,
    values: &Values,
    entry: &Entry,
) -> Result<Decided, ResolveProblem> {
    let views = views(state, rules, RequestClass::of(&entry.op));
    let candidates = state.alarms.candidates(rules);
    let reference = candidates.layers[0];
    let way = |view, layers, root| Way { rules: *rules, layers, view, root, passes: None };
    let usual = way(views.reference, reference, None);
    let decision = decide_one(state, &usual, values, entry)?;

    // The other ways in which members may apply the entry, each with the error to return if it
    // could be the majority's.
    let by_layers = candidates.layers[1..].iter().map(|layers| {
        let halt = (!candidates.is_decidable).then_some(LAYERS_UNKNOWN);
        (way(views.reference, *layers, None), Cause::AlarmLayers, halt)
    });
    let by_view = views.other.map(|view| {
        let halt = (!views.is_decidable).then_some(VIEW_UNKNOWN);
        (way(view, reference, None), Cause::TopLevelRange, halt)
    });
    let by_record = stale_root_role(state, rules, entry).map(|root| {
        let halt = root.then_some(RECORD_UNKNOWN);
        (way(views.reference, reference, Some(root)), Cause::FormerRecord, halt)
    });

    let mut disagreement = None;
    for (way, cause, halt) in by_layers.chain(by_view).chain(by_record) {
        let other = decide_one(state, &way, values, entry)?;
        if let Some(needs) = needs(&decision, &other) {
            return Ok(needs);
        }
        if !decision.agrees_with(&other) {
            if let Some(problem) = halt {
                return Err(problem);
            }
            let keys = [decision.touched(), other.touched()].concat();
            disagreement = Some(Disagreement { cause, keys });
        }
    }
    Ok(Decided { decision, disagreement })
}

/// If members may read a stale record of the requesting user, returns whether that record has the
/// root role.
fn stale_root_role(state: &PrimaryState, rules: &Rules, entry: &Entry) -> Option<bool> {
    let name = &entry.header.username;
    let is_seen = rules.stale_users_visible && state.stale_users.may_be_stale(name);
    if !is_seen || !state.auth.is_enabled() {
        return None;
    }
    let user = state.auth.users().get(name);
    Some(!user.is_some_and(User::is_root))
}

pub(super) fn decide_one(
    state: &PrimaryState,
    way: &Way,
    values: &Values,
    entry: &Entry,
) -> Result<Decision, ResolveProblem> {
    if entry.left_out.fields && !way.rules.unknown_fields_ignored {
        return Err(FIELD_UNKNOWN);
    }
    let request = RequestClass::of(&entry.op);
    let checks = ApplyChecks { state, way };
    let effect = checks.check(request, &entry.header).and_then(|()| {
        if entry.left_out.text && sets_text(request) {
            return Err(NoEffect::Problem(INVALID_UTF8));
        }
        dispatch::decide(state, way, values, request)
    });
    match effect {
        Ok(effect) => Ok(Decision::Effect(with_archived_hash(effect, entry))),
        Err(NoEffect::Because(reason)) => Ok(Decision::Nothing(reason)),
        Err(NoEffect::Needs(keys)) => Ok(Decision::Needs(keys)),
        Err(NoEffect::Problem(problem)) => Err(problem),
    }
}

/// Replaces the placeholder that an archived entry has for its password.
fn with_archived_hash(mut effect: Effect, entry: &Entry) -> Effect {
    if let (Effect::Auth(change), Some(hash)) = (&mut effect, &entry.password_hash) {
        for user in change.users.values_mut().flatten() {
            if matches!(user.password, Password::Clear(_)) {
                user.password = Password::Hash(hash.clone());
            }
        }
    }
    effect
}

/// True for a request that stores a name or a password. Other requests only look up names, and no
/// stored name is invalid UTF-8.
fn sets_text(request: RequestClass<'_>) -> bool {
    matches!(
        request,
        RequestClass::Admin(
            AdminRequest::AddUser(_) | AdminRequest::ChangePassword(_) | AdminRequest::AddRole(_)
        )
    )
}

/// The member views (proposer or not) under which an entry must be evaluated.
struct Views {
    reference: Applier,
    other: Option<Applier>,
    /// True if a majority of voters has the reference view.
    is_decidable: bool,
}

/// Up to 3.6, only the proposing member checks the top-level Ranges of a Txn; the others drop them
/// (`applyEntryNormal`). If such a Range fails its revision or permission check, the proposer
/// rejects the Txn and all other members apply it, so the primary itself diverges. In 3.7 every
/// member checks them.
fn views(state: &PrimaryState, rules: &Rules, request: RequestClass<'_>) -> Views {
    let is_stripped = rules.others_drop_ranges && has_top_level_range(request);
    if !is_stripped {
        return Views { reference: Applier::Proposer, other: None, is_decidable: true };
    }
    let (reference, other) = match state.settings.voters {
        1 => (Applier::Proposer, Applier::Others),
        _ => (Applier::Others, Applier::Proposer),
    };
    Views {
        reference,
        other: Some(other),
        // A single voter is the proposer. Of three or more, the majority is not. Two have no
        // majority.
        is_decidable: state.settings.voters == 1 || state.settings.voters > 2,
    }
}

fn has_top_level_range(request: RequestClass<'_>) -> bool {
    let RequestClass::Txn(txn) = request else {
        return false;
    };
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.any(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// The request for all values that either decision needs, if there are any.
fn needs(first: &Decision, other: &Decision) -> Option<Decided> {
    let keys = match (first, other) {
        (Decision::Needs(first), Decision::Needs(other)) => first | other,
        (Decision::Needs(keys), _) | (_, Decision::Needs(keys)) => keys.clone(),
        _ => return None,
    };
    Some(Decided { decision: Decision::Needs(keys), disagreement: None })
}

const FIELD_UNKNOWN: ResolveProblem = ResolveProblem::Undecided {
    reason: "the entry has a field that this version of etcd-syncer does not know, but the primary \
             may",
    hint: "upgrade etcd-syncer",
};
const INVALID_UTF8: ResolveProblem = ResolveProblem::Undecided {
    reason: "the entry sets a name or password that is not valid UTF-8, which only some etcd \
             versions accept",
    hint: "delete that user or role on the primary",
};
const LAYERS_UNKNOWN: ResolveProblem = ResolveProblem::MembersDisagree(
    "during an alarm, etcd 3.4 and 3.5 reject different requests depending on earlier alarms and \
     restarts",
);
const RECORD_UNKNOWN: ResolveProblem = ResolveProblem::MembersDisagree(
    "the requesting user lost role root, which etcd 3.5 may not notice immediately",
);
const VIEW_UNKNOWN: ResolveProblem = ResolveProblem::MembersDisagree(
    "only the proposing member evaluates a range in this transaction",
);
