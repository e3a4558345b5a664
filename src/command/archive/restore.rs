//! Writes a past state of the primary as a file for `etcdutl snapshot restore`. IO.

use std::path::Path;

use crate::archive::Target;
use crate::archive::read::{Reached, Reader};
use crate::command::output_file;
use crate::etcd::ids::Revision;
use crate::exit::Fatal;

/// etcd's manual suggests this bump. It covers the revisions that the archive has not received.
const BUMP_MARGIN: i64 = 1_000_000_000;

#[derive(Debug, serde::Serialize)]
pub struct Restored {
    #[serde(flatten)]
    pub at: Reached,
    pub keys: usize,
    pub leases: usize,
    pub users: usize,
    pub bytes: u64,
    /// The revision at which the restored cluster starts: above any that a client has seen, on any
    /// timeline. It is in the file, because not every tool can bump the revision.
    pub bump_revision: i64,
    /// Each voter's name, once with each of its peer URLs.
    #[serde(skip)]
    pub members: Vec<(String, String)>,
    /// False for etcd 3.4, whose etcdctl restores snapshots.
    #[serde(skip)]
    pub has_etcdutl: bool,
}

pub async fn restore(
    reader: &Reader,
    target: Target,
    output: &Path,
    overwrite: bool,
) -> Result<Restored, Fatal> {
    output_file::check(output, overwrite)?;
    // Reports an unusable directory before the download.
    output_file::unnamed(output)?;
    let (past, at) = Box::pin(reader.state_at(target)).await?;
    let bump_revision = reader.revision_bound.0.saturating_add(BUMP_MARGIN);
    let bytes = output_file::write(output, overwrite, |out| {
        past.write_database(Revision(bump_revision), out).map(drop)
    })?;
    let voters = past.membership.members().filter(|it| !it.is_learner);
    let members = voters.flat_map(|it| {
        // etcd 3.5.1 to 3.5.19 do not store the name of an added member.
        let name = Some(it.name.clone())
            .filter(|it| !it.is_empty())
            .unwrap_or_else(|| it.id.to_string());
        it.peer_urls
            .iter()
            .map(move |url| (name.clone(), url.clone()))
    });
    Ok(Restored {
        members: members.collect(),
        at,
        keys: past.state.keys().len(),
        leases: past.state.leases().len(),
        users: past.state.auth().users().len(),
        bytes,
        bump_revision,
        has_etcdutl: !past.is_of_etcd_3_4,
    })
}
