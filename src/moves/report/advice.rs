//! Adapts the hints of replication's errors to the command that prints them. Pure.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;

use crate::step_order_and_deadlines::MoveKind;

const AS_IT_IS: &str = "the standby may have the only intact copy: to promote it as it is, pass \
                        --accept-loss and omit --data-dir";

/// Replication resolves a conflict by overwriting the standby. A failover must never advise that,
/// because the primary is lost or damaged.
pub(crate) fn with_advice_of_move(mut error: Fatal, kind: MoveKind) -> Fatal {
    if kind == MoveKind::Failover && error.message.hints().any(|hint| overwrites(&hint)) {
        let harmless = error.message.hints().filter(|hint| !overwrites(hint));
        let message = harmless.fold(error.message.without_hints(), Message::with_hint);
        error.message = message.with_hint(AS_IT_IS);
    }
    error
}

fn overwrites(hint: &Message) -> bool {
    let mut commands = hint.commands();
    commands.any(|command| command.to_string().split(' ').nth(1) == Some("resync"))
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::Revision;
    use etcd_syncer_base::exit::Cause;
    use etcd_syncer_replica::install::InstallError;

    use super::*;

    #[test]
    fn only_a_switchover_may_advise_a_resync() {
        for (kind, overwrites) in [(MoveKind::Switchover, true), (MoveKind::Failover, false)] {
            let conflict = InstallError::older(Revision(1), Revision(2));
            let message = with_advice_of_move(Fatal::new(Cause::Halted, conflict), kind).message;
            assert_eq!(message.contains("resync"), overwrites, "{message}");
            assert_eq!(message.contains("--accept-loss"), !overwrites, "{message}");
            assert_eq!(message.id(), Some("history-lower-revision"));
        }
    }
}
