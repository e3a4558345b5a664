//! Finds the streams that write into the primary. Neither cluster is changed.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_model::ledger::IncomingStream;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;

/// Reads the standby's ledger, so the primary may be lost. A promoted stream's ledger is not read.
pub(crate) async fn find(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<Vec<IncomingStream>, Fatal> {
    if assessment.promotion.is_some() || !assessment.checkpoint.is_consistent() {
        return Ok(Vec::new());
    }
    let mut standby = clusters.standby().await?;
    let mut streams = match clusters.recorded(&mut standby).await {
        Ok(recorded) => IncomingStream::all(&recorded.state),
        // The list must not block a failover, whose own steps report a damaged ledger.
        Err(error) => {
            tracing::warn!(%error, "cannot list the streams that write into the primary");
            Vec::new()
        }
    };
    // With named sites, the records of this stream decide the roles.
    if clusters.standby.topology().is_pair() {
        streams.retain(|stream| stream.name != clusters.stream);
    }
    Ok(streams)
}

/// Refuses a failover from a primary that was itself a standby. Only its own ledger had the leases.
pub(crate) fn refuse_chain(streams: &[IncomingStream]) -> Result<(), Fatal> {
    let Some(first_hop) = streams.iter().find(|stream| !stream.is_shared) else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        format!(
            "the primary is itself the standby of stream {}, so this copy has no leases: its \
             locks and other leased keys would never expire",
            first_hop.name.in_quotes()
        ),
        hint = "if that first standby is running, promote it instead",
        hint = "otherwise pass --force, then delete the leased keys and restart their clients"
    ]
    .with_id("chained-standby"))
}

/// The warning for a stream that does not follow the move.
pub(crate) fn warning(stream: &IncomingStream) -> Option<Message> {
    let name = stream.name.in_quotes();
    if stream.follows_moves {
        None
    } else if stream.is_shared {
        Some(message![
            "stream {name} writes into the primary, and DOES NOT FOLLOW the move unless its \
             endpoints do",
            hint = "afterwards, stop its instances, and start them with the new primary's \
                    endpoints"
        ])
    } else {
        Some(message![
            "the primary is itself the standby of stream {name}, which DOES NOT FOLLOW the move",
            hint = "if that stream's primary accepts writes, the move does not stop them"
        ])
    }
}
