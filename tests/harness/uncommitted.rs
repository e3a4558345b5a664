//! Kills a three-member cluster so that only the leader's WAL contains some entries.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Result, bail, ensure};

use crate::{Cluster, PATIENCE, eventually};

/// Kills the followers, lets the leader append a put for each key, and kills the leader. Returns
/// the leader's index.
pub async fn kill_with_uncommitted_puts(
    cluster: &mut Cluster,
    keys: &[&str],
    value: &str,
) -> Result<usize> {
    // A leader without a quorum steps down after its election timeout. This is etcd's maximum.
    let leader = (cluster.leader().await? + 1) % 3;
    cluster.add_arg("--election-timeout=50000");
    cluster.restart(leader).await?;
    cluster.add_arg("--election-timeout=1000");
    cluster.move_leader(leader).await?;
    // The read commits the new leader's first entry.
    let mut client = cluster.client_of(leader).await?;
    client.get("any", None).await?;
    for follower in [leader + 1, leader + 2] {
        cluster.kill(follower % 3)?;
    }
    let wal = cluster.data_dir(leader)?.join("member/wal");
    for key in keys {
        let appended = eventually("the put is in the WAL", PATIENCE, async || {
            ensure!(contains(&wal, key.as_bytes())?, "no {key}");
            Ok(())
        });
        tokio::select! {
            Ok(response) = client.put(*key, value, None) => bail!("committed: {response:?}"),
            appended = appended => appended?,
        }
    }
    cluster.kill(leader)?;
    Ok(leader)
}

/// Searches the start of the first WAL file. The rest of the file is preallocated and empty.
fn contains(wal: &Path, wanted: &[u8]) -> Result<bool> {
    let file = std::fs::File::open(wal.join("0000000000000000-0000000000000000.wal"))?;
    let mut bytes = Vec::new();
    file.take(1 << 20).read_to_end(&mut bytes)?;
    Ok(bytes.windows(wanted.len()).any(|window| window == wanted))
}
