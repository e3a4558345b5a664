//! Implements `etcd-syncer seed`: builds a database from which an aligned standby is restored, with
//! the primary's keys and revisions.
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
use etcd_syncer_attach::{NeededFlags, PrimarySettings};
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision, Term, as_text};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_command::files::{output_file, partial_file};
use etcd_syncer_command::old_primary::primary_status::require_one_cluster;
use etcd_syncer_config::{ClusterConfig, OwnLogin, SourceKind};
use etcd_syncer_model::ledger;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Numbering};
use etcd_syncer_model::pipeline::plan::auth::UserSelection;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{
    AuthState, Digest, DigestKey, PrimaryState, ResolverSettings, Rules,
};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::{self, Contents, DbFile, LiveKey};
use etcd_syncer_replica::{StoredOptions, unix_now};
use etcd_syncer_source::raft::fetch_snapshot::DatabaseOrigin;
use etcd_syncer_source::seed::{self, Fetched};

use super::auth::auth_of_seed;
use super::quota::Usage;

#[derive(Clone, Debug)]
pub(super) struct SeedOptions {
    pub(super) from: SeedSource,
    pub(super) source: SourceKind,
    pub(super) stream: String,
    /// The keys to copy. They keep their names.
    pub(super) scope: Scope,
    /// The stream's options if it has a partial scope. They are stored with its checkpoint.
    pub(super) stored: Option<StoredOptions>,
    /// etcd-syncer's login for the standby.
    pub(super) login: Result<OwnLogin, Message>,
    /// The name of the standby's site, if it has one.
    pub(super) site: Option<String>,
    /// When the primary's site was chosen. A failover must record a later time, whatever its clock.
    pub(super) primary_chosen_at: Option<u64>,
    pub(super) output: PathBuf,
    /// Overwrite `output` if it exists.
    pub(super) overwrite: bool,
}

/// The source of the primary's state.
#[derive(Clone, Debug)]
pub(super) enum SeedSource {
    /// A new snapshot of the running primary.
    Primary(Box<ClusterConfig>),
    /// A saved snapshot. The file does not record its cluster id.
    Saved { file: PathBuf, key: SnapshotKey, cluster: ClusterId },
}

#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct SeedReport {
    pub(super) file: PathBuf,
    pub(super) bytes: u64,
    pub(super) stream: String,
    #[serde(serialize_with = "as_text")]
    pub(super) primary: ClusterId,
    /// The position in the primary's log from which the stream resumes.
    pub(super) index: RaftIndex,
    pub(super) term: Term,
    /// The revision of both the primary and the standby at that position.
    pub(super) revision: Revision,
    pub(super) keys: usize,
    pub(super) leases: usize,
    pub(super) users: usize,
    /// The `--quota-backend-bytes` that the standby needs.
    pub(super) quota_bytes: u64,
    #[serde(flatten)]
    pub(super) needed: NeededFlags,
    /// The peer URLs and the client URLs of the primary's voters.
    pub(super) primary_peer_urls: Vec<String>,
    pub(super) primary_endpoints: Vec<String>,
}

impl SeedOptions {
    /// Writes the database.
    ///
    /// # Errors
    /// [`Fatal`]; no file is created then, and an existing file is left unchanged.
    pub(super) async fn seed(&self) -> Result<SeedReport, Fatal> {
        if let SeedSource::Saved { file, .. } = &self.from {
            output_file::check_is_not_input(&self.output, file)?;
        }
        output_file::check(&self.output, self.overwrite)?;
        let (source, fetched) = match &self.from {
            SeedSource::Primary(primary) => {
                require_one_cluster(primary, None).await?;
                let file = output_file::unnamed(&self.output)?;
                let temp_dir = partial_file::directory(&self.output);
                let fetched = seed::fetch(self.source, primary, &file, temp_dir).await?;
                let source =
                    DbFile::of(file).map_err(|error| output_file::failed(&self.output, &error))?;
                (source, fetched)
            }
            SeedSource::Saved { file, key, cluster } => {
                let fetched = Fetched { origin: DatabaseOrigin::of(*cluster), hidden_root: None };
                (open_saved(file.clone(), key.clone()).await?, fetched)
            }
        };
        let settings = match &self.from {
            SeedSource::Primary(primary) => PrimarySettings::query(primary).await,
            SeedSource::Saved { .. } => PrimarySettings::default(),
        };
        // Another thread writes, so that the caller can report that the command is still working.
        let options = self.clone();
        tokio::task::spawn_blocking(move || options.write(&source, &fetched, &settings))
            .await
            .map_err(|_| Fatal::panicked())?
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

    /// A seed has all of the primary's users, whose permissions apply to every key of the standby.
    fn check_selection(&self, primary: &AuthState) -> Result<(), Fatal> {
        let is_all = self.stored.is_none_or(|stored| stored.users == UserSelection::All);
        if is_all || !primary.is_used() {
            return Ok(());
        }
        Err(fatal![
            Cause::Usage,
            "a seed has all of the primary's users, but this stream replicates only some",
            hint = "if the standby serves only this primary, set users: all in the configuration \
                    file, or ETCD_SYNCER_USERS=all",
            hint = "otherwise skip the seed: `etcd-syncer attach` and `etcd-syncer run` fill an \
                    empty standby"
        ]
        .with_id("seed-has-all-users"))
    }

    /// The stream's records apart from its checkpoint and its ledger.
    fn other_records(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let stream = &self.stream;
        let stored = self.stored.filter(|stored| *stored != StoredOptions::default());
        let chosen_at = self.primary_chosen_at.map(|time| time.to_string());
        let records = [
            self.site.clone().map(|name| (reserved::site_key(stream), Bytes::from(name))),
            chosen_at.map(|time| (reserved::other_open_key(stream), Bytes::from(time))),
            stored.map(|stored| (reserved::options_key(stream), stored.encode())),
        ];
        records.into_iter().flatten()
    }

    fn write(
        &self,
        source: &DbFile,
        Fetched { origin, hidden_root }: &Fetched,
        settings: &PrimarySettings,
    ) -> Result<SeedReport, Fatal> {
        let unreadable = |error: snapshot::DatabaseError| {
            fatal![Cause::Failed, "cannot read the primary's database: ", error]
        };
        snapshot::check_hash(source).map_err(unreadable)?;
        let mut contents = snapshot::read(source).map_err(unreadable)?;
        self.check_selection(&contents.auth)?;
        let auth = auth_of_seed(&contents.auth, *hidden_root, &self.login)?;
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
        records.extend(self.other_records());
        let bytes = output_file::write(&self.output, self.overwrite, |out| {
            snapshot::write_seed(source, &contents, &self.scope, &auth, &records, out).map(drop)
        })?;
        let voters = || origin.voters(&contents);
        let is_copied = |live: &LiveKey<'_>| self.scope.contains(live.key);
        let quota_bytes = self.quota(Usage::of(&contents, bytes), settings.quota_bytes());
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
            quota_bytes,
            needed: settings.for_standby(quota_bytes, self.site.is_some()),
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
    // Of the settings, the ledger stores only the digest key.
    let settings = ResolverSettings::new(digest_key, Rules::newest());
    let none = Digest::from_bytes([0; 16]);
    Ok(contents.primary_state(settings, |place, _| digests.get(place).copied().unwrap_or(none)))
}
