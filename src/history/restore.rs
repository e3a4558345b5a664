//! Writes a past state of the primary as a file for `etcdutl snapshot restore`. IO.

use std::path::Path;

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{ArchivedState, PastState, Reached, Reader};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::membership::Membership;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::arguments::initial_cluster::InitialMember;
use etcd_syncer_command::files::output_file;
use etcd_syncer_model::pipeline::reserved;

/// etcd's manual suggests this bump. It covers the revisions that the archive has not received.
const BUMP_MARGIN: i64 = 1_000_000_000;
/// More than any cluster writes. It covers a cluster that an earlier restore has created, and that
/// was never archived.
const REVISIONS_PER_MILLISECOND: u128 = 100;

#[derive(Debug, serde::Serialize)]
pub struct Restored {
    #[serde(flatten)]
    pub at: Reached,
    /// Without etcd-syncer's metadata, which `status` and `check` do not count either.
    pub keys: usize,
    pub leases: usize,
    pub users: usize,
    pub bytes: u64,
    /// The revision at which the restored cluster starts: above any that a client has seen, on any
    /// timeline. It is in the file, because not every tool can bump the revision.
    pub bump_revision: i64,
    /// True if auth is enabled. A simple token from the lost cluster then makes its client hang,
    /// because etcd waits for the raft index in that token, and a restore resets the index.
    pub password_clients_must_restart: bool,
    /// Each voter's name, once with each of its peer URLs.
    #[serde(skip)]
    pub members: Vec<InitialMember>,
    /// False for etcd 3.4, whose etcdctl restores snapshots.
    #[serde(skip)]
    pub has_etcdutl: bool,
}

/// `check` may refuse the state before anything is written.
pub async fn restore(
    reader: &Reader,
    target: Target,
    output: &Path,
    overwrite: bool,
    check: impl FnOnce(&Reached) -> Result<(), Fatal>,
) -> Result<Restored, Fatal> {
    for directory in reader.store.directories() {
        output_file::check_is_not_input(output, &directory)?;
    }
    output_file::check(output, overwrite)?;
    // Reports an unusable directory before the download.
    output_file::unnamed(output)?;
    let state = reader.state_at(target).await?;
    check(&state.reached)?;
    write(reader, &state, output, overwrite)
}

pub(crate) fn write(
    reader: &Reader,
    ArchivedState { past, reached }: &ArchivedState,
    output: &Path,
    overwrite: bool,
) -> Result<Restored, Fatal> {
    let unarchived = Timestamp::now().since(reader.revision_bound_at).as_millis();
    let unarchived = i64::try_from(unarchived * REVISIONS_PER_MILLISECOND).unwrap_or_default();
    let bump_revision = reader.revision_bound.0.saturating_add(BUMP_MARGIN + unarchived);
    let bytes = output_file::write(output, overwrite, |out| {
        past.write_database(Revision(bump_revision), out).map(drop)
    })?;
    Ok(Restored {
        members: started_voters(&past.membership),
        at: *reached,
        keys: count_keys(past),
        leases: past.state.leases().len(),
        users: past.state.auth().users().len(),
        bytes,
        bump_revision,
        password_clients_must_restart: past.state.auth().is_enabled(),
        has_etcdutl: !past.is_of_etcd_3_4,
    })
}

pub(crate) fn count_keys(past: &PastState) -> usize {
    past.state.keys().len() - past.state.keys_in(&reserved::range()).count()
}

/// A member that never started would cost the new cluster its quorum too.
fn started_voters(membership: &Membership) -> Vec<InitialMember> {
    let voters = || membership.members().filter(|member| !member.is_learner);
    // etcd 3.5.1 to 3.5.19 do not store the name of an added member.
    let has_names = voters().any(|voter| !voter.name.is_empty());
    let mut members = Vec::new();
    for voter in voters() {
        let name = if has_names { voter.name.clone() } else { voter.id.to_string() };
        if name.is_empty() {
            tracing::warn!(
                "WARNING: the member at {} is not known to have started, so only --initial-cluster \
                 includes it in the commands",
                voter.peer_urls.join(",").escaped()
            );
            continue;
        }
        members.extend(
            voter
                .peer_urls
                .iter()
                .map(|url| InitialMember { name: name.clone(), peer_url: url.clone() }),
        );
    }
    members
}
