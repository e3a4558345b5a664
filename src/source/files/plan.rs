//! Plans a replay from the files and the standby's checkpoint: decides whether a database must be
//! installed before entries are applied, and which one. IO.

use std::path::{Path, PathBuf};

use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Term};
use etcd_syncer_base::etcd::log_position::MemberIds;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Command;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::plan::auth::ROOT;
use etcd_syncer_model::pipeline::resolve::Login;
use etcd_syncer_model::snapshot::{self, Contents, DbFile};
use etcd_syncer_replica::install::SnapshotFile;

use super::ReplayOptions;
use super::input::{ReplayFiles, unreadable};
use crate::files::offline::{LocatedDatabase, MemberDir, ResumeError, unfinished_installation};

#[derive(Debug)]
pub(super) struct ReplayPlan {
    /// A database to install first.
    pub(super) install: Option<Installation>,
    /// The checkpoint after that installation.
    pub(super) checkpoint: Checkpoint,
}

#[derive(Debug)]
pub(super) struct Installation {
    /// The file as the user knows it. `target` has the path of the unpacked copy, if there is one.
    pub(super) name: PathBuf,
    pub(super) target: SnapshotFile,
    /// How user root logs in, if the database has that user.
    pub(super) root: Option<Login>,
}

/// A database that may be installed.
struct Installable<'a> {
    path: PathBuf,
    file: &'a DbFile,
    contents: Contents,
    /// The data directory that contains the database.
    dir: Option<&'a MemberDir>,
}

impl ReplayPlan {
    /// Also checks that the entries are available. Writes nothing.
    pub(super) fn of(
        source: &ReplayFiles,
        stored: &Checkpoint,
        is_first: bool,
        options: &ReplayOptions,
    ) -> Result<Self, Fatal> {
        check_until(stored, options)?;
        let database = source.database(options)?;
        if stored.source.is_watch() && !stored.is_by_content() {
            let database = database
                .filter(|database| database.contents.revision >= stored.revision)
                .ok_or_else(|| watch_checkpoint_error(stored))?;
            check_history(&database, stored)?;
            return Self::installing(source, &database, stored);
        }
        // Only a database can repair a standby whose installation was interrupted.
        let is_interrupted = stored.phase != Phase::Streaming;
        let is_usable = |database: &Installable<'_>| {
            let index = database.contents.raft.index;
            let is_newer = index > stored.index || (is_interrupted && index == stored.index);
            is_first || stored.is_by_content() || is_newer
        };
        let usable = database.filter(is_usable);
        // A standby that must be compared by content may be of any history.
        if !is_first && !stored.is_by_content() {
            let settled = Checkpoint { phase: Phase::Streaming, ..stored.clone() };
            let log_continues = source.log_continues_from(&settled)?;
            if log_continues && !is_interrupted {
                return Self::continuing(source, stored);
            }
        }
        let Some(database) = usable else {
            if is_interrupted {
                return Err(interrupted_install_error(stored));
            }
            return Self::continuing(source, stored);
        };
        Self::installing(source, &database, stored)
    }

    fn installing(
        source: &ReplayFiles,
        database: &Installable<'_>,
        stored: &Checkpoint,
    ) -> Result<Self, Fatal> {
        let target = source.target(database, stored.primary)?;
        let installed = Checkpoint {
            index: target.index,
            term: target.term,
            fingerprint: None,
            revision: database.contents.revision,
            compact_revision: database.contents.compaction.revision(),
            phase: Phase::Streaming,
            ..stored.clone()
        };
        if !stored.is_by_content() && installed.revision < stored.revision {
            return Err(older_database_error(&database.path, &installed, stored));
        }
        drop(source.entries(&installed)?);
        let root = database.contents.auth.users().get(ROOT).map(|user| user.login);
        let install = Installation { name: database.path.clone(), target, root };
        Ok(Self { install: Some(install), checkpoint: installed })
    }

    fn continuing(source: &ReplayFiles, stored: &Checkpoint) -> Result<Self, Fatal> {
        drop(source.entries(stored)?);
        Ok(Self { install: None, checkpoint: stored.clone() })
    }
}

/// Fails if the database may be from a restored primary. The keys alone may not reveal that: a
/// compaction hides that the database never had the standby's keys.
fn check_history(database: &Installable<'_>, stored: &Checkpoint) -> Result<(), Fatal> {
    let Contents { raft, revision, .. } = &database.contents;
    // Before etcd 3.5, a database does not record the index of every entry.
    let is_other = match raft.term {
        Some(_) => stored.is_other_history(raft.index, *revision),
        None => stored.is_marked_diverged(),
    };
    if !is_other {
        return Ok(());
    }
    let path = database.path.display();
    Err(fatal![
        Cause::CannotResume,
        "the primary was restored from a backup, and {path} may come from the restored history; \
         the standby may have the only copy of later writes",
        hint = "continue without these files, or discard those writes with ",
        Command::syncer("resync")
    ])
}

fn watch_checkpoint_error(stored: &Checkpoint) -> Fatal {
    let revision = stored.revision;
    fatal![
        Cause::CannotResume,
        "the standby was written by --source watch, so it has no raft log position, and no \
         database in these files is as new as its revision {revision}",
        hint = "continue without these files",
        hint = "if `etcd-syncer dump wal` shows later writes, run ",
        Command::syncer("resync"),
        " and ",
        Command::syncer("replay --data-dir DIR")
    ]
}

fn interrupted_install_error(stored: &Checkpoint) -> Fatal {
    let index = stored.index;
    unfinished_installation().with_hint(format!(
        "the database must be at entry {index} or later, and not beyond --until-index or \
         --until-revision, if set"
    ))
}

fn older_database_error(path: &Path, installed: &Checkpoint, stored: &Checkpoint) -> Fatal {
    let path = path.display();
    let found = installed.revision;
    let stored = stored.revision;
    fatal![
        Cause::CannotResume,
        "{path}: the database is at revision {found}, but the standby has already replicated \
         revision {stored} of this primary: the primary was restored from a backup, or lost \
         entries",
        hint = "run ",
        Command::syncer("resync"),
        " to allow the standby to be overwritten with this database"
    ]
}

/// A replay cannot roll the standby back.
fn check_until(stored: &Checkpoint, options: &ReplayOptions) -> Result<(), Fatal> {
    let index =
        options.until_index.filter(|until| *until < stored.index && !stored.source.is_watch());
    let revision = options
        .until_revision
        .filter(|until| *until < stored.revision && stored.index > RaftIndex(0));
    let option = match (index, revision) {
        (Some(index), _) => format!("--until-index {index}"),
        (None, Some(revision)) => format!("--until-revision {revision}"),
        (None, None) => return Ok(()),
    };
    Err(fatal![
        Cause::CannotResume,
        format!(
            "{option}: the standby is already at index {}, revision {}, and replay cannot roll it \
             back",
            stored.index, stored.revision
        ),
        hint = "replay into an empty standby"
    ]
    .with_id("cannot-roll-back"))
}

impl ReplayFiles {
    /// Returns the newest database, unless it is beyond `--until-index` or `--until-revision`.
    fn database(&self, options: &ReplayOptions) -> Result<Option<Installable<'_>>, Fatal> {
        let until = options.until_index.unwrap_or(RaftIndex(u64::MAX));
        let is_beyond = |contents: &Contents| {
            let revision = options.until_revision;
            until < contents.raft.index || revision.is_some_and(|last| last < contents.revision)
        };
        if let Some(saved) = &self.saved {
            if is_beyond(&saved.contents) {
                return Err(fatal![
                    Cause::CannotResume,
                    format!(
                        "{}: the snapshot is already at index {}, revision {}, beyond the \
                         requested stopping point",
                        saved.path.display(),
                        saved.contents.raft.index,
                        saved.contents.revision
                    ),
                    hint = "use an earlier snapshot"
                ]);
            }
            return Ok(Some(Installable {
                path: saved.path.clone(),
                file: &saved.file,
                contents: saved.contents.clone(),
                dir: None,
            }));
        }
        let Some(recovery) = &self.recovery else {
            return Ok(None);
        };
        let Some(LocatedDatabase { dir, database }) = recovery.database(until) else {
            return Ok(None);
        };
        let contents =
            snapshot::read(&database.file).map_err(|error| unreadable(&database.path, &error))?;
        // If the database is too new, the log alone may still reach back far enough.
        Ok((!is_beyond(&contents)).then(|| Installable {
            path: database.path.clone(),
            file: &database.file,
            contents,
            dir: Some(dir),
        }))
    }

    /// True if the log continues from the standby's checkpoint; false if a database is needed to
    /// close the gap.
    fn log_continues_from(&self, stored: &Checkpoint) -> Result<bool, Fatal> {
        let saved = self.saved.as_ref();
        let has_nothing_newer = saved.is_none_or(|saved| saved.contents.raft.index <= stored.index);
        let Some(recovery) = &self.recovery else {
            return Ok(has_nothing_newer);
        };
        match recovery.entries_after(stored) {
            Ok(_) => Ok(true),
            Err(ResumeError::NothingNew { .. }) => Ok(has_nothing_newer),
            Err(ResumeError::NeedsDatabase(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn target(
        &self,
        database: &Installable<'_>,
        primary: ClusterId,
    ) -> Result<SnapshotFile, Fatal> {
        let Installable { path, file, contents, dir } = database;
        let index = contents.raft.index;
        let MemberIds { voters, learners } = self.members_at(database, index)?;
        let readable_path = file.reopen_path();
        // The file may have been deleted or locked meanwhile.
        DbFile::open(&readable_path).map_err(|error| Fatal::new(Cause::DataDir, error))?;
        let mut dirs = dir.iter().copied().chain(self.dirs());
        let term = contents
            .raft
            .term
            .or_else(|| dirs.find_map(|dir| dir.wal().term_of(index)))
            // Only a log needs the term, and no log continues a stream without a cluster id.
            .or((primary == ClusterId::UNKNOWN).then_some(Term(0)));
        let term = term.ok_or_else(|| {
            fatal![
                Cause::CannotResume,
                format!(
                    "{}: an etcd 3.4 database does not record the term of entry {index}",
                    path.display()
                ),
                hint = "use --wal to pass the WAL of a member that has this entry"
            ]
        })?;
        Ok(SnapshotFile { path: readable_path, index, term, voters, learners })
    }

    /// Returns the voters and learners at a database's index.
    fn members_at(&self, database: &Installable<'_>, index: RaftIndex) -> Result<MemberIds, Fatal> {
        for dir in database.dir.into_iter().chain(self.dirs()) {
            if dir.commit() < index {
                continue;
            }
            if let Some(membership) = dir.membership_at(index)? {
                return Ok(MemberIds::from(&membership.conf_state()));
            }
        }
        Ok(database.contents.member_ids())
    }
}
