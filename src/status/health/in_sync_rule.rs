//! The health rule for every source: what an instance's own replication shows. Each list of reasons
//! is in order of precedence. Pure.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_replica::{AuditResult, StrayStatus};

use super::in_sync_limits::CONTACT_LOST_AFTER;
use super::other_writers::why_ownerless;
use super::source_facts::{SourceFacts, Wording};
use super::verdict::Finding;
use crate::facts::checks::FormerPrimary;
use crate::facts::readings::Readings;
use crate::page::json_schema::LagPage;
use crate::page::phase::Phase;
use crate::page::promotion::{OldPrimaryState, PromotionPage};
use crate::page::state::State;

pub(super) struct Replication {
    pub(super) not_in_sync: Option<Finding>,
    pub(super) not_ready: Option<Message>,
    pub(super) lag: LagPage,
}

impl Replication {
    pub(super) fn of(readings: &Readings, source: &SourceFacts) -> Self {
        if let Some(promotion) = &readings.promotion {
            return Self::ended_by(promotion, readings);
        }
        let lag = match why_lag_unknown(readings, source) {
            Some(finding) => {
                unknown_lag(readings, readings.unreplicated(), source.behind, finding.why)
            }
            None => LagPage {
                entries: readings.unreplicated(),
                seconds: source.behind.unwrap_or_default().as_secs_f64(),
                unknown: None,
            },
        };
        Self {
            not_in_sync: why_not_in_sync(readings, source)
                .or_else(|| why_ownerless(readings))
                .or_else(|| why_upstream_stopped(readings)),
            not_ready: why_not_ready(readings, source).map(|finding| finding.why),
            lag,
        }
    }

    /// The instance stays ready during and after a promotion, as restarting it would not help.
    fn ended_by(promotion: &PromotionPage, readings: &Readings) -> Self {
        let is_promoted = readings.phase == Phase::Promoted;
        let why = if is_promoted {
            message![
                "the standby was promoted, so replication has ended",
                hint = "set up a standby for that cluster (runbook rejoin.md)"
            ]
        } else {
            message![
                "the standby is being promoted",
                hint = "if the promotion was interrupted, run the same command again, or abort it \
                        with --abort"
            ]
        };
        let phase = readings.phase.name();
        let why = why.with_id(phase.id());
        let state = if is_promoted && promotion.old_primary == OldPrimaryState::Writable {
            State::SplitBrain
        } else {
            phase.state()
        };
        Self {
            lag: unknown_lag(readings, 0, None, why.clone()),
            not_in_sync: Some(state.because(why)),
            not_ready: None,
        }
    }
}

fn why_not_in_sync(readings: &Readings, source: &SourceFacts) -> Option<Finding> {
    if source.voter.is_some() {
        return source.voter.clone();
    }
    // A learner without a standby installs no snapshot, and has no revisions to verify.
    if readings.traits.has_learner && readings.only_archive().is_some() {
        return why_stopped(readings)
            .or_else(|| why_no_contact(readings, &source.wording))
            .or_else(|| why_only_archive_fails(readings));
    }
    why_not_ready(readings, source)
        .or_else(|| why_lag_unknown(readings, source))
        .or_else(|| why_only_archive_fails(readings))
        .or_else(|| source.incomplete.clone())
        .or_else(|| why_keys_differ(readings))
        .or_else(|| source.unverified.clone())
        .or_else(|| why_late(readings, source))
}

fn why_not_ready(readings: &Readings, source: &SourceFacts) -> Option<Finding> {
    if !readings.traits.has_learner {
        return why_stopped(readings).or_else(|| why_lag_unknown(readings, source));
    }
    // A learner in contact with the leader is ready even if its lag is unknown, except during an
    // installation, which makes the standby inconsistent.
    let is_installing = matches!(readings.phase, Phase::Installing(_));
    why_stopped(readings)
        .or_else(|| source.error.clone())
        .or_else(|| why_no_contact(readings, &source.wording))
        .or_else(|| why_lag_unknown(readings, source).filter(|_| is_installing))
}

fn why_lag_unknown(readings: &Readings, source: &SourceFacts) -> Option<Finding> {
    source
        .needs_snapshot
        .clone()
        .or_else(|| why_not_streaming(&readings.phase))
        .or_else(|| source.frozen_by.map(|member| frozen_primary(readings, member)))
        .or_else(|| source.error.clone())
        .or_else(|| why_no_contact(readings, &source.wording))
        .or_else(|| source.nothing_received.clone())
}

/// Reports at least one entry, so that no script mistakes an unknown lag for none.
fn unknown_lag(
    readings: &Readings,
    unreplicated: u64,
    behind: Option<Duration>,
    why: Message,
) -> LagPage {
    let uptime = readings.age(readings.started);
    LagPage {
        entries: unreplicated.max(1),
        seconds: behind.or(readings.silence()).unwrap_or(uptime).as_secs_f64(),
        unknown: Some(why),
    }
}

fn why_stopped(readings: &Readings) -> Option<Finding> {
    if let Phase::Halted(halt) = &readings.phase {
        let why = message!["halted: ", halt.reason];
        return Some(State::Halted.because(why.or_id("halted")));
    }
    if readings.phase.waiting_for().is_some() {
        return why_not_streaming(&readings.phase);
    }
    let error = readings.write_error.as_ref()?;
    let state = if error.is_out_of_space { State::StandbyFull } else { State::StandbyUnavailable };
    Some(state.because(error.message.clone()))
}

fn why_not_streaming(phase: &Phase) -> Option<Finding> {
    if *phase == Phase::Streaming {
        return None;
    }
    let name = phase.name();
    let why = match phase.waiting_for() {
        Some(reason) => message!["{name}: ", reason],
        None => message!["{name}: replication is paused"],
    };
    Some(name.state().because(why.or_id(name.id())))
}

fn frozen_primary(readings: &Readings, member: MemberId) -> Finding {
    let is_for_another = readings.standby.is_some_and(|standby| {
        let mut owners = [&readings.stream, freeze::ALL_STREAMS].into_iter();
        !owners.any(|owner| freeze::is_for(member, standby, owner))
    });
    if is_for_another {
        let why = message![
            "the primary is frozen for a move to another standby or of another stream, and accepts \
             no writes",
            hint = "see the status of that stream; once it has moved, replicate from the new \
                    primary"
        ];
        return State::Frozen.because(why.with_id("primary-frozen"));
    }
    let why = message![
        "the primary is frozen for a switchover and accepts no writes",
        hint = "if the switchover was interrupted, finish it with ",
        Command::syncer("switch"),
        " or abort it with ",
        Command::syncer("switch --abort")
    ];
    State::Frozen.because(why.with_id("primary-frozen"))
}

fn why_no_contact(readings: &Readings, wording: &Wording) -> Option<Finding> {
    let contact = wording.contact;
    let Some(silence) = readings.silence() else {
        let why = message!["no contact with {contact} yet"];
        return Some(State::Starting.because(why.with_id(wording.no_contact_yet_id)));
    };
    (silence > CONTACT_LOST_AFTER).then(|| {
        let seconds = silence.as_secs_f64();
        let why = message!["no contact with {contact} for {seconds:.0} s"];
        State::PrimaryUnreachable.because(why.with_id(wording.contact_lost_id))
    })
}

/// The standby equals the primary, but both miss the writes to the first cluster of the chain.
fn why_upstream_stopped(readings: &Readings) -> Option<Finding> {
    let upstream = readings.checks.upstream.as_ref()?;
    (!upstream.is_connected).then(|| {
        let why = message![
            upstream.describe(),
            ", and no instance of that stream has contact with that cluster",
            hint = "see the status of that stream",
            hint = upstream.removal_hint()
        ];
        State::Behind.because(why.with_id("upstream-stopped"))
    })
}

fn why_only_archive_fails(readings: &Readings) -> Option<Finding> {
    let archive = readings.only_archive()?;
    if let Some(former) = readings.checks.former_primary {
        return Some(without_clients(former));
    }
    let state = if archive.is_starting { State::Starting } else { State::ArchiveFailing };
    Some(state.because(archive.problem.clone()?))
}

fn without_clients(former: FormerPrimary) -> Finding {
    let (state, what) = match former {
        FormerPrimary::Frozen => (State::Frozen, "frozen by a move".to_owned()),
        FormerPrimary::StandbyOf(primary) => {
            (State::ArchiveFailing, format!("the standby of cluster {primary}"))
        }
    };
    let why = message![
        "the archived cluster is {what}, so this is no backup of the cluster that has the clients",
        hint = "archive that cluster instead"
    ];
    state.because(why.with_id("archive-of-former-primary"))
}

fn why_keys_differ(readings: &Readings) -> Option<Finding> {
    let why =
        why_stray(&readings.strays).or_else(|| why_audit_failed(&readings.progress.last_audit))?;
    Some(State::Differs.because(why))
}

fn why_audit_failed(audit: &AuditResult) -> Option<Message> {
    (audit.finished.is_some() && audit.left > 0).then(|| {
        let keys = pluralize(audit.left, "key");
        message![
            "another client changed {keys} in the standby, not repaired yet",
            hint = "make sure that --primary-endpoints is set and reachable, since the repair \
                    reads the primary"
        ]
        .with_id("keys-not-repaired")
    })
}

fn why_stray(strays: &StrayStatus) -> Option<Message> {
    let keys = pluralize(strays.unrepaired_keys, "key");
    let what = match &strays.save_error {
        Some(error) => message![
            "{keys} not repaired, because the writes cannot be saved to {error}",
            hint = "move that file away, or make it writable"
        ]
        .with_id("stray-writes-not-saved"),
        None if strays.unrepaired_keys > 0 => message![
            "{keys} not repaired yet",
            hint = "set --primary-endpoints, which is needed for values that are no longer in the \
                    standby's history"
        ]
        .with_id("stray-writes-not-repaired"),
        None if strays.is_comparing => {
            message!["comparing all keys to find them"].with_id("stray-writes-comparing")
        }
        None => return None,
    };
    Some(message!["stray writes in the standby: ", what])
}

fn why_late(readings: &Readings, source: &SourceFacts) -> Option<Finding> {
    let unreplicated = readings.unreplicated();
    let is_late = unreplicated > 0 && source.behind? > source.behind_max;
    is_late.then(|| lag_message(unreplicated, source.wording.unit))
}

pub(super) fn lag_message(missing: u64, unit: &str) -> Finding {
    let missing = pluralize(missing, unit);
    let why = message!["the standby is {missing} behind the primary"];
    State::Behind.because(why.with_id("standby-behind"))
}
