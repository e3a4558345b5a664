//! Finds what would strand the clients after the opening: a hook that cannot move them, or a new
//! primary from which no move could lead back. A failover only warns.

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::hook_syntax;
use etcd_syncer_command::standby_version::find_unsupported_version;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::caveat::Caveat;
use crate::step_order_and_deadlines::MoveKind;

/// A hook that cannot run stops only a new switchover, whose clients are still being served.
pub(crate) async fn check_hook(
    clusters: &Clusters,
    is_new: bool,
    kind: MoveKind,
) -> Result<Option<Caveat>, Fatal> {
    let Some(hook) = &clusters.handover.on_open else {
        return Ok(None);
    };
    let checking = async {
        hook_syntax::check_hook(hook).await?;
        hook_syntax::check_program(hook).await
    };
    match checking.await {
        Ok(()) => Ok(None),
        Err(error) if is_new && kind == MoveKind::Switchover => {
            Err(error.with_hint("correct the command, or disable it with --on-open="))
        }
        Err(error) => {
            let text = message![
                error,
                hint = "move the clients manually after the promotion"
            ];
            Ok(Some(Caveat::new("hook", text)))
        }
    }
}

/// A version from which the learner cannot replicate stops only a switchover.
pub(crate) async fn check_version(
    clusters: &Clusters,
    assessment: &Assessment,
    kind: MoveKind,
) -> Result<Option<Caveat>, Fatal> {
    if !assessment.checkpoint.source.traits().has_raft_index {
        return Ok(None);
    }
    match find_unsupported_version(&clusters.serving_standby_members()).await {
        Some(found) if kind == MoveKind::Switchover && !clusters.handover.accepts_any_version => {
            let error = Fatal::new(Cause::Failed, found);
            Err(error.with_hint("to switch over without a way back, pass --force"))
        }
        found => Ok(found.map(|text| Caveat::new("version", text))),
    }
}
