//! Keeps a snapshot beyond the end of the process that installs it: with the primary lost, it may
//! be the only copy. A failure here only costs that chance, so it is logged. IO.

use std::io::ErrorKind;
use std::path::Path;

const NAME: &str = "unfinished.db";

/// Gives the file a second name, which takes no space.
pub(super) async fn keep(data_dir: &Path, snapshot: &Path) {
    if let Err(error) = tokio::fs::hard_link(snapshot, data_dir.join(NAME)).await {
        tracing::warn!(%error, "the snapshot will not outlast this process");
    }
}

/// Once it is installed, or the primary answers again and the next snapshot needs the space.
pub(super) async fn discard(data_dir: &Path) {
    if let Err(error) = tokio::fs::remove_file(data_dir.join(NAME)).await
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove {NAME} from --data-dir");
    }
}
