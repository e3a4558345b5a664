//! How the phase of an instance follows from the events of its life cycle and its source. Pure.

use etcd_syncer_base::exit::Halt;
use etcd_syncer_base::text::Message;
use etcd_syncer_status::Phase;

/// Each message is the reason for waiting.
#[derive(Clone, Debug)]
pub enum Event {
    /// The instance competes for the lock again.
    Restarted,
    WaitsForLock(Message),
    WaitsForStandby(Message),
    WaitsForPrimary(Message),
    WaitsForSnapshot(Message),
    InstallsSnapshot,
    Streams,
    Halted(Halt),
    PromotionBegan,
    StandbyOpened,
}

/// The phase after `event`, or `None` if the event does not apply.
///
/// Only a restart resumes replication after a halt or a promotion. A task that is still ending
/// therefore cannot hide either from the operator.
pub(super) fn after(phase: &Phase, event: Event) -> Option<Phase> {
    use Phase::{Contacting, Halted, Installing, Joining, Promoted, Promoting, Streaming, Waiting};
    Some(match (phase, event) {
        // The reason for waiting stays valid until the next attempt reports another.
        (Waiting(_) | Contacting(_) | Joining(_), Event::Restarted) => return None,
        (_, Event::Restarted) => Phase::starting(),
        (Promoting, Event::StandbyOpened) => Promoted,
        (Promoting | Promoted, _) | (_, Event::StandbyOpened) => return None,
        (_, Event::PromotionBegan) => Promoting,
        (_, Event::Halted(halt)) => Halted(halt),
        (Halted(_), _) => return None,
        (_, Event::WaitsForLock(reason)) => Waiting(reason),
        (_, Event::WaitsForStandby(reason)) => Contacting(reason),
        (_, Event::WaitsForPrimary(reason)) => Joining(reason),
        (_, Event::WaitsForSnapshot(reason)) => Installing(Some(reason)),
        (_, Event::InstallsSnapshot) => Installing(None),
        (_, Event::Streams) => Streaming,
    })
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::exit::Cause;
    use itertools::{Itertools as _, repeat_n};

    use super::*;

    #[test]
    fn a_halt_or_a_promotion_lasts_until_the_next_restart() {
        let events = [
            Event::Restarted,
            Event::WaitsForLock("x".into()),
            Event::WaitsForStandby("x".into()),
            Event::WaitsForPrimary("x".into()),
            Event::WaitsForSnapshot("x".into()),
            Event::InstallsSnapshot,
            Event::Streams,
            Event::Halted(Halt::new(Cause::Halted, &"x")),
            Event::PromotionBegan,
            Event::StandbyOpened,
        ];
        for history in repeat_n(events, 4).multi_cartesian_product() {
            let step = |phase, event: &Event| after(&phase, event.clone()).unwrap_or(phase);
            let phase = history.iter().fold(Phase::starting(), step);
            let mut runs = history.split(|event| matches!(event, Event::Restarted));
            let run = runs.next_back().unwrap();
            let began = run.iter().position(|event| matches!(event, Event::PromotionBegan));
            let is_expected = match (began.map(|at| &run[at..]), run.last()) {
                (Some(since), _)
                    if since.iter().any(|event| matches!(event, Event::StandbyOpened)) =>
                {
                    phase == Phase::Promoted
                }
                (Some(_), _) => phase == Phase::Promoting,
                _ if run.iter().any(|event| matches!(event, Event::Halted(_))) => {
                    matches!(phase, Phase::Halted(_))
                }
                (None, Some(Event::Streams)) => phase == Phase::Streaming,
                (None, Some(_)) => !matches!(phase, Phase::Halted(_) | Phase::Promoted),
                (None, None) => {
                    matches!(phase, Phase::Waiting(_) | Phase::Contacting(_) | Phase::Joining(_))
                }
            };
            assert!(is_expected, "{phase:?} after {history:?}");
        }
    }
}
