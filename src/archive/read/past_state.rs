//! The primary's complete state at one index of the archive. IO.
//!
//! The primary state has a digest of each value. The values are found by that digest in one
//! temporary file: the base, followed by the values of later entries.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek, Write};
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use itertools::Itertools as _;
use lz4_flex::frame::FrameDecoder;
use prost::Message as _;

use crate::archive::object::{Base, Object};
use crate::archive::store::{Store, damaged};
use crate::etcd::member::Member;
use crate::etcd::pb::storagepb;
use crate::etcd::secret::Secret;
use crate::exit::{Cause, Fatal};
use crate::pipeline::entry::Entry;
use crate::pipeline::resolve::{
    AuthState, Change, DEFAULT_LEASE_TTL_MIN, Digest, DigestKey, KeyMeta, Password, Position,
    PrimaryState, Resolution, ResolveError, ResolverSettings, Rules, Value, Values,
};
use crate::snapshot::{self, DbFile, ValueAt};

const BUFFER_BYTES: usize = 1 << 20;
/// etcd's default for `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

pub struct PastState {
    pub state: PrimaryState,
    /// The members at the base.
    pub members: Vec<Member>,
    /// False for a base of etcd 3.4, which may have the leases of a later index.
    pub(super) has_exact_leases: bool,
    values: HashMap<Digest, ValueAt>,
    file: BufWriter<File>,
    file_bytes: u64,
}

fn no_scratch(error: io::Error) -> Fatal {
    let directory = tempfile::env::temp_dir();
    let text = format!(
        "cannot use a temporary file in {}: {error}; hint: set TMPDIR to a directory with space \
         for a base and its log",
        directory.display()
    );
    Fatal::new(Cause::Failed, text)
}

impl PastState {
    pub(super) async fn load(
        store: &Store,
        base: &Object<Base>,
        key: &DigestKey,
    ) -> Result<Self, Fatal> {
        let mut compressed = tempfile::tempfile().map_err(no_scratch)?;
        store.get(*base, &mut compressed).await?;
        let (file, file_bytes) = decompress(compressed).map_err(no_scratch)?;
        let database = file
            .get_ref()
            .try_clone()
            .and_then(DbFile::of)
            .map_err(no_scratch)?;
        let contents = snapshot::read(&database).map_err(|error| damaged(base, &error))?;
        let digests = snapshot::digests(&database, &contents.keys, key);
        let digests = digests.map_err(|error| damaged(base, &error))?;
        // Each record sets the rules and the voters.
        let settings = ResolverSettings {
            digest_key: key.clone(),
            lease_ttl_min: DEFAULT_LEASE_TTL_MIN,
            rules: Rules::newest(),
            voters: 1,
        };
        let mut state = contents.primary_state(settings, |place, _| digests[place]);
        state.restore_position(Position {
            index: base.content.index,
            ..contents.position()
        });
        Ok(Self {
            state,
            has_exact_leases: contents.raft.term.is_some(),
            values: digests
                .into_iter()
                .zip(contents.keys.iter().map(|it| it.value))
                .collect(),
            members: contents.cluster.members,
            file,
            file_bytes,
        })
    }

    /// The inner error is for an entry whose effect is unknown. The state is then unchanged.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<Result<Change, ResolveError>, Fatal> {
        let mut values = Values::default();
        loop {
            match self.state.resolve_with(entry, &values) {
                Ok(Resolution::Done(resolved)) => {
                    self.keep_values(&resolved.change).map_err(no_scratch)?;
                    return Ok(Ok(resolved.change));
                }
                Ok(Resolution::NeedsValues(keys)) => {
                    for key in keys {
                        let value = self.state.key(&key).map(|it| self.value(it)).transpose()?;
                        values.insert(key, value);
                    }
                }
                Err(error) => return Ok(Err(error)),
            }
        }
    }

    fn keep_values(&mut self, change: &Change) -> io::Result<()> {
        for row in change.puts.values() {
            if let Some(Value::Given(value)) = &row.value {
                let bytes = u32::try_from(value.len()).map_err(io::Error::other)?;
                self.file.write_all(value)?;
                self.values.insert(
                    row.meta.digest,
                    ValueAt {
                        offset: self.file_bytes,
                        bytes,
                    },
                );
                self.file_bytes += u64::from(bytes);
            }
        }
        if self.values.len() > 2 * self.state.keys().len() + 1000 {
            let live = self
                .state
                .keys()
                .filter_map(|it| self.values.get_key_value(&it.1.digest));
            let live = live.map(|it| (*it.0, *it.1)).collect_vec();
            // Unlike `retain`, this leaves no tombstones, which would make the table grow.
            self.values.clear();
            self.values.extend(live);
        }
        Ok(())
    }

    pub fn value(&self, key: &KeyMeta) -> Result<Bytes, Fatal> {
        self.read_value(key).map_err(no_scratch)
    }

    fn read_value(&self, key: &KeyMeta) -> io::Result<Bytes> {
        let lost = || io::Error::other("a value is missing or damaged");
        let at = self.values.get(&key.digest).ok_or_else(lost)?;
        let (mut value, buffer) = (vec![0; at.bytes as usize], self.file.buffer());
        // A value is either in the file or in the writer's buffer.
        match at.offset.checked_sub(self.file_bytes - buffer.len() as u64) {
            Some(start) => snapshot::bbolt::PageSource::read_exact_at(buffer, &mut value, start)?,
            None => self.file.get_ref().read_exact_at(&mut value, at.offset)?,
        }
        let is_intact = self.state.digest_key().digest(&value) == key.digest;
        is_intact.then(|| value.into()).ok_or_else(lost)
    }

    /// Writes a database that is compacted at the state's revision, and has no members or alarms.
    pub fn write_database<W: Write + Seek>(&self, out: W) -> io::Result<W> {
        let keys = self.state.keys().sorted_by_key(|it| it.1.modified);
        let records = keys.map(|(key, meta)| {
            let record = storagepb::KeyValue {
                key: Bytes::copy_from_slice(key),
                create_revision: meta.created.0,
                mod_revision: meta.modified.0,
                version: meta.version,
                value: self.read_value(meta)?,
                lease: meta.lease.0,
            };
            Ok((meta.modified, record.encode_to_vec()))
        });
        let ttls: BTreeMap<_, _> = self.state.leases().map(|(id, it)| (id, it.ttl())).collect();
        let (revision, auth) = (
            self.state.position().revision,
            with_hashes(self.state.auth())?,
        );
        snapshot::write_compacted(revision, records, &ttls, Some(&auth), out)
    }
}

fn decompress(mut compressed: File) -> io::Result<(BufWriter<File>, u64)> {
    compressed.rewind()?;
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile()?);
    let bytes = io::copy(
        &mut FrameDecoder::new(BufReader::new(compressed)),
        &mut file,
    )?;
    file.flush()?;
    Ok((file, bytes))
}

/// etcd 3.4 logs passwords in plain text, and each member hashes them.
fn with_hashes(auth: &AuthState) -> io::Result<AuthState> {
    let mut hashed = auth.clone();
    for (name, user) in auth.users() {
        if let Password::Clear(clear) = &user.password {
            let hash = bcrypt::hash(clear.expose(), BCRYPT_COST).map_err(io::Error::other)?;
            let mut user = user.clone();
            user.password = Password::Hash(Secret::new(Bytes::from(hash)));
            hashed.insert_user(name.clone(), user);
        }
    }
    Ok(hashed)
}
