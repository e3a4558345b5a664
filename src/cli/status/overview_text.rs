//! Formats the overview of all streams in a standby as text or JSON, for `status
//! --standby-endpoints`. Pure.

use serde::Serialize;

use super::instance_text::{checked, line, time};
use crate::cli::terminal::Screen;
use crate::etcd::plural::pluralize;
use crate::exit::Exit;
use crate::status::{CheckPage, StoredState, StoredStream};

#[derive(Serialize)]
pub(super) struct Overview {
    pub(super) standby_cluster_id: String,
    pub(super) streams: Vec<Stream>,
}

#[derive(Serialize)]
pub(super) struct Stream {
    #[serde(flatten)]
    pub(super) stored: StoredStream,
    /// The number of revisions by which the primary is ahead of the checkpoint.
    pub(super) lag_revisions: Option<i64>,
    /// The reason why the lag is unknown.
    pub(super) lag_unknown: Option<String>,
    pub(super) writer: Option<WriterStatus>,
    /// The reason why the writer could not be queried.
    pub(super) writer_unknown: Option<String>,
}

/// The status reported by the instance that holds the lock.
#[derive(Serialize)]
pub(super) struct WriterStatus {
    pub(super) url: String,
    pub(super) not_in_sync: Option<String>,
    pub(super) lag_entries: Option<u64>,
    pub(super) check: Option<CheckPage>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum InSync<'a> {
    Yes,
    Unknown(&'a str),
    No(&'a str),
}

impl Overview {
    /// The exit code for the worst stream. Promoted streams are ignored.
    pub(super) fn exit(&self) -> Exit {
        let streams = self.streams.iter();
        let streams = streams.filter(|stream| stream.stored.state != StoredState::Promoted);
        match streams.map(Stream::in_sync).max() {
            Some(InSync::Yes) => Exit::Ok,
            Some(InSync::Unknown(_)) => Exit::CannotTell,
            Some(InSync::No(_)) | None => Exit::Failed,
        }
    }

    pub(super) fn lines(&self, screen: Screen) -> String {
        let count = pluralize(self.streams.len(), "stream");
        let head = format!("{}, with {count}", self.standby_cluster_id);
        let mut lines = vec![line(screen, "standby", &head)];
        for stream in &self.streams {
            lines.push(String::new());
            let rows = stream.rows(screen).into_iter();
            lines.extend(rows.map(|(label, text)| line(screen, label, &text)));
        }
        lines.join("\n")
    }
}

impl Stream {
    /// Only the writer can verify that a stream is in sync. A held lock proves nothing, because a
    /// halted instance holds it too.
    fn in_sync(&self) -> InSync<'_> {
        let no_writer = self.writer_unknown.as_deref().unwrap_or_default();
        match (self.stored.state, &self.writer) {
            (StoredState::Promoted, _) => InSync::No("the standby was promoted"),
            (StoredState::Promoting, _) => InSync::No("a promotion has begun, and is not finished"),
            (_, Some(writer)) => writer
                .not_in_sync
                .as_deref()
                .map_or(InSync::Yes, InSync::No),
            _ if !self.stored.is_locked => InSync::No(no_writer),
            (StoredState::Installing, None) => InSync::No("a snapshot is being installed"),
            (StoredState::Streaming | StoredState::Unreadable, None) => InSync::Unknown(no_writer),
        }
    }

    fn rows(&self, screen: Screen) -> Vec<(&'static str, String)> {
        let in_sync = match self.in_sync() {
            InSync::Yes => screen.good("yes"),
            InSync::Unknown(why) => format!("{}: {why}", screen.warning("unknown")),
            InSync::No(why) => format!("{}: {why}", screen.bad("no")),
        };
        let mut rows = vec![
            ("stream", self.stored.name.clone()),
            ("in sync", in_sync),
            ("checkpoint", self.checkpoint()),
        ];
        if matches!(
            self.stored.state,
            StoredState::Streaming | StoredState::Installing
        ) {
            let check = match &self.writer {
                Some(writer) => checked(writer.check.as_ref()),
                None => "unknown without an answer of the writer".to_owned(),
            };
            rows.extend([
                ("lag", self.lag()),
                ("replicas", self.replicas()),
                ("check", check),
            ]);
        }
        rows
    }

    fn checkpoint(&self) -> String {
        let Some(at) = &self.stored.checkpoint else {
            return self.stored.error.clone().unwrap_or_default();
        };
        let age = at
            .seconds_ago
            .map(|age| format!(", written {} ago", time(age)));
        if let Some(foreign) = at.foreign_primary {
            return format!(
                "of {} ({}){}",
                foreign.name,
                at.scope,
                age.unwrap_or_default()
            );
        }
        format!(
            "index {}, revision {} of primary {} ({}){}",
            at.index,
            at.revision,
            at.primary_cluster_id,
            at.scope,
            age.unwrap_or_default()
        )
    }

    fn lag(&self) -> String {
        let entries = self.writer.as_ref().and_then(|writer| writer.lag_entries);
        match (self.lag_revisions, entries) {
            (Some(revisions), _) => pluralize(revisions, "revision"),
            (None, Some(entries)) => pluralize(entries, "entry"),
            (None, None) => format!(
                "unknown: {}",
                self.lag_unknown.as_deref().unwrap_or_default()
            ),
        }
    }

    /// After a takeover, the checkpoint of an idle stream may still name the previous writer.
    fn replicas(&self) -> String {
        let writer = self.writer.as_ref().map(|writer| &writer.url);
        let mut lines = Vec::from_iter(writer.map(|url| format!("{url} writes")));
        for (place, replica) in self.stored.replicas.iter().enumerate() {
            let role = match (replica.is_waiting, place, writer) {
                _ if writer == Some(&replica.url) => continue,
                (true, _, _) => "waits",
                (false, 0, None) if self.stored.is_locked => "wrote last, and the lock is held",
                (false, 0, None) => "wrote last",
                (false, _, _) => "is not seen waiting",
            };
            lines.push(format!("{} {role}", replica.url));
        }
        if lines.is_empty() {
            return "none has written yet".to_owned();
        }
        lines.join("\n")
    }
}
