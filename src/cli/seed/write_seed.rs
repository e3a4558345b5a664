//! Implements `etcd-syncer seed`: builds a database from which an aligned standby is restored, with
//! the primary's keys and revisions. The submodule writes the output file.
//!
//! ```text
//! primary --snapshot--+
//!                     +--> keys, checkpoint, ledger --> file --`snapshot restore`--> standby
//! saved snapshot -----+
//! ```
//!
//! The file contains a checkpoint, so the restored cluster is a standby from its first start, and
//! `run` resumes from that checkpoint without any further step.

use std::path::PathBuf;

use bytes::Bytes;
use etcd_syncer_archive::{SnapshotKey, open_snapshot};
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision, Term, as_text};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_command::primary_status::require_one_cluster;
use etcd_syncer_command::{output_file, partial_file};
use etcd_syncer_config::{ClusterConfig, SourceKind};
use etcd_syncer_model::ledger;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Numbering};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{
    DEFAULT_LEASE_TTL_MIN, Digest, DigestKey, PrimaryState, ResolverSettings, Rules,
};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::{self, Contents, DbFile, LiveKey};
use etcd_syncer_net::client::Role;
use etcd_syncer_replica::standby::Space;
use etcd_syncer_replica::unix_now;
use etcd_syncer_source::raft::fetch_snapshot::DatabaseOrigin;
use etcd_syncer_source::seed;

use super::quota::Usage;

#[derive(Clone, Debug)]
pub struct SeedOptions {
    pub from: SeedSource,
    pub source: SourceKind,
    pub stream: String,
    /// The keys to copy. They keep their names.
    pub scope: Scope,
    /// The name of the standby's site, if it has one.
    pub site: Option<String>,
    /// When the primary's site was chosen. A failover must record a later time, whatever its clock.
    pub primary_chosen_at: Option<u64>,
    pub output: PathBuf,
    /// Overwrite `output` if it exists.
    pub overwrite: bool,
}

/// The source of the primary's state.
#[derive(Clone, Debug)]
pub enum SeedSource {
    /// A new snapshot of the running primary.
    Primary(Box<ClusterConfig>),
    /// A saved snapshot. The file does not record its cluster id.
    Saved { file: PathBuf, key: SnapshotKey, cluster: ClusterId },
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct SeedReport {
    pub file: PathBuf,
    pub bytes: u64,
    pub stream: String,
    #[serde(serialize_with = "as_text")]
    pub primary: ClusterId,
    /// The position in the primary's log from which the stream resumes.
    pub index: RaftIndex,
    pub term: Term,
    /// The revision of both the primary and the standby at that position.
    pub revision: Revision,
    pub keys: usize,
    pub leases: usize,
    pub users: usize,
    /// The `--quota-backend-bytes` that the standby needs.
    pub quota_bytes: u64,
    /// The peer URLs and the client URLs of the primary's voters.
    pub primary_peer_urls: Vec<String>,
    pub primary_endpoints: Vec<String>,
}

impl SeedOptions {
    /// Writes the database.
    ///
    /// # Errors
    /// [`Fatal`]; no file is created then, and an existing file is left unchanged.
    pub async fn seed(&self) -> Result<SeedReport, Fatal> {
        if let SeedSource::Saved { file, .. } = &self.from {
            output_file::check_is_not_input(&self.output, file)?;
        }
        output_file::check(&self.output, self.overwrite)?;
        let (source, origin) = match &self.from {
            SeedSource::Primary(primary) => {
                require_one_cluster(primary, None).await?;
                let file = output_file::unnamed(&self.output)?;
                let temp_dir = partial_file::directory(&self.output);
                let origin = seed::fetch(self.source, primary, &file, temp_dir).await?;
                let source =
                    DbFile::of(file).map_err(|error| output_file::failed(&self.output, &error))?;
                (source, origin)
            }
            SeedSource::Saved { file, key, cluster } => {
                (open_saved(file.clone(), key.clone()).await?, DatabaseOrigin::of(*cluster))
            }
        };
        let primary_quota = self.primary_quota().await;
        // Another thread writes, so that the caller can report that the command is still working.
        let options = self.clone();
        tokio::task::spawn_blocking(move || options.write(&source, &origin, primary_quota))
            .await
            .map_err(|_| Fatal::panicked())?
    }

    /// `None` if the quota is disabled, or cannot be read. The seed does not depend on it.
    async fn primary_quota(&self) -> Option<u64> {
        let SeedSource::Primary(primary) = &self.from else {
            return None;
        };
        let cluster = primary.connect(Role::PRIMARY).await.ok()?;
        let status = cluster.try_status().await.ok()?;
        Some(Space::of(&cluster, &status).await?.quota)
    }

    fn quota(&self, usage: Usage, primary_quota: Option<u64>) -> u64 {
        match self.site {
            Some(_) => usage.site_quota(primary_quota),
            None => usage.standby_quota(primary_quota),
        }
    }

    /// A source without a learner keeps the configured endpoints, because a managed service may
    /// advertise others.
    fn endpoints(&self, advertised: Vec<String>) -> Vec<String> {
        match &self.from {
            SeedSource::Primary(client) if !self.source.needs_learner() => client.endpoints.clone(),
            SeedSource::Primary(_) | SeedSource::Saved { .. } => advertised,
        }
    }

    fn write(
        &self,
        source: &DbFile,
        origin: &DatabaseOrigin,
        primary_quota: Option<u64>,
    ) -> Result<SeedReport, Fatal> {
        let unreadable = |error: snapshot::DatabaseError| {
            fatal![Cause::Failed, "cannot read the primary's database: ", error]
        };
        snapshot::check_hash(source).map_err(unreadable)?;
        let mut contents = snapshot::read(source).map_err(unreadable)?;
        let seed::StartingPoint { source: kind, term } =
            seed::starting_point(self.source, origin, &mut contents)?;
        let state = state(source, &contents).map_err(|error| unreadable(error.into()))?;
        let (mut records, place) = ledger::initial_ledger(&self.stream, &state);
        let members = origin.member_ids(&contents);
        let cluster = origin.cluster;
        let prefixes = self.scope.prefixes().clone();
        let initial = Checkpoint::initial(cluster, place.digest_key, prefixes);
        let checkpoint = Checkpoint {
            index: contents.raft.index,
            term,
            voters: members.voters,
            learners: members.learners,
            revision: contents.revision,
            compact_revision: contents.compaction.revision(),
            ledger: place,
            time: unix_now(),
            frozen: state.alarms().frozen_by(),
            numbering: Numbering::new(true),
            source: kind,
            ..initial
        };
        let users = state.auth().users().len();
        drop(state);
        let key = reserved::checkpoint_key(&self.stream);
        records.push((key, Bytes::from(checkpoint.encode())));
        records.extend(
            self.site.clone().map(|name| (reserved::site_key(&self.stream), Bytes::from(name))),
        );
        if let Some(time) = self.primary_chosen_at {
            let key = reserved::other_open_key(&self.stream);
            records.push((key, Bytes::from(time.to_string())));
        }
        let bytes = output_file::write(&self.output, self.overwrite, |out| {
            snapshot::write_seed(source, &contents, &self.scope, &records, out).map(drop)
        })?;
        let voters = || origin.voters(&contents);
        let is_copied = |live: &LiveKey<'_>| self.scope.contains(live.key);
        Ok(SeedReport {
            file: self.output.clone(),
            bytes,
            stream: self.stream.clone(),
            primary: cluster,
            index: checkpoint.index,
            term,
            revision: contents.revision,
            keys: contents.keys.iter().filter(is_copied).count(),
            leases: contents.leases.len(),
            users,
            quota_bytes: self.quota(Usage::of(&contents, bytes), primary_quota),
            primary_peer_urls: voters().flat_map(|voter| voter.peer_urls.clone()).collect(),
            primary_endpoints: self
                .endpoints(voters().flat_map(|voter| voter.client_urls.clone()).collect()),
        })
    }
}

/// Another thread unpacks, so that the caller can report that the command is still working.
async fn open_saved(file: PathBuf, key: SnapshotKey) -> Result<DbFile, Fatal> {
    let opened = tokio::task::spawn_blocking(move || open_snapshot(&file, &key)).await;
    opened.map_err(|_| Fatal::panicked())?.map_err(|why| Fatal::new(Cause::Failed, why))
}

/// The state to store in the ledger.
fn state(
    source: &DbFile,
    contents: &Contents,
) -> Result<PrimaryState, snapshot::bbolt::BboltError> {
    let digest_key = DigestKey::new(&std::array::from_fn(|_| fastrand::u8(..)));
    let digests = snapshot::digests(source, &contents.keys, &digest_key)?;
    let settings = ResolverSettings {
        digest_key,
        // The remaining settings are not stored in the ledger.
        lease_ttl_min: DEFAULT_LEASE_TTL_MIN,
        rules: Rules::newest(),
        voters: 1,
    };
    let none = Digest::from_bytes([0; 16]);
    Ok(contents.primary_state(settings, |place, _| digests.get(place).copied().unwrap_or(none)))
}
