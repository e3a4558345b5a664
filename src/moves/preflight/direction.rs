//! Refuses a move whose direction the clusters' records contradict.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::old_primary::primary_status::PrimaryStatus;
use etcd_syncer_net::client::{Failure, RetryTimer};
use etcd_syncer_roles::Survey;

use crate::context::clusters::Clusters;
use crate::step_order_and_deadlines::MoveKind;

/// This limit is long enough for a leader election.
const RETRY_FOR: Duration = Duration::from_secs(10);

/// Reads the records, and fails unless they permit the move. A primary that has not responded
/// before is not queried again.
pub(crate) async fn check_direction(
    clusters: &Clusters,
    primary: &PrimaryStatus,
    kind: MoveKind,
) -> Result<Survey, Fatal> {
    let surveyor = clusters.surveyor();
    let mut retry = RetryTimer::new(RETRY_FOR);
    loop {
        let survey = match primary.serving() {
            Some(_) => surveyor.read().await,
            None => surveyor.read_target().await,
        };
        if let Err(unreadable) = &survey.target.reading
            && !unreadable.is_refused
            && retry.wait_for_retry("the standby", &Failure::Unknown(unreadable.why.clone())).await
        {
            continue;
        }
        survey.permit_move(kind == MoveKind::Switchover)?;
        return Ok(survey);
    }
}
