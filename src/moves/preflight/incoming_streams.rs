//! Finds the streams that write into the primary. Neither cluster is changed.

use etcd_syncer_base::exit::Fatal;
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
    let ledger = clusters.ledger();
    let mut streams = match ledger.read(&mut standby, &clusters.stream).await {
        Ok(recorded) => IncomingStream::all(&recorded.state),
        // The list must not block a failover, whose own steps report a damaged ledger.
        Err(error) => {
            tracing::warn!(%error, "cannot list the streams that write into the primary");
            Vec::new()
        }
    };
    // With named sites, the records of this stream decide the roles.
    if clusters.standby.topology().follows_roles {
        streams.retain(|stream| stream.name != clusters.stream);
    }
    Ok(streams)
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
