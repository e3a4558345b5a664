//! Keeps the snapshot file of an unfinished installation in the data directory after the instance
//! exits: if the primary is lost, that file may be the only copy. Errors only forfeit this
//! fallback, so they are logged and ignored. IO.

use std::io::ErrorKind;
use std::path::Path;

const NAME: &str = "unfinished.db";

/// Creates a hard link, which needs no extra space.
pub(super) async fn keep(data_dir: &Path, snapshot: &Path) {
    if let Err(error) = tokio::fs::hard_link(snapshot, data_dir.join(NAME)).await {
        tracing::warn!(%error, "cannot keep the snapshot for use after a restart");
    }
}

/// Called once the snapshot is installed, or when the primary is reachable again and the next
/// snapshot needs the space.
pub(super) async fn discard(data_dir: &Path) {
    if let Err(error) = tokio::fs::remove_file(data_dir.join(NAME)).await
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove {NAME} from --data-dir");
    }
}
