//! Formats the streams of a standby as a table with one line each, or as JSON. Pure.

use etcd_syncer_base::exit::Exit;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, printable};
use etcd_syncer_command::console::terminal::{self, Screen};
use etcd_syncer_status::{CheckPage, StoredState, StoredStream};
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct Overview {
    pub(super) standby_cluster_id: String,
    pub(super) streams: Vec<Stream>,
    /// Streams that have a configuration file, but no checkpoint in the standby.
    pub(super) missing_streams: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Stream {
    #[serde(flatten)]
    pub(super) stored: StoredStream,
    /// The number of revisions by which the primary is ahead of the checkpoint.
    pub(super) lag_revisions: Option<i64>,
    /// The reason why the lag is unknown.
    pub(super) lag_unknown: Option<Message>,
    pub(super) writer: Option<WriterStatus>,
    /// The reason why the active instance could not be queried.
    pub(super) writer_unknown: Option<Message>,
}

/// The status reported by the active instance.
#[derive(Serialize)]
pub(super) struct WriterStatus {
    pub(super) url: String,
    pub(super) status_address: String,
    pub(super) not_in_sync: Option<Message>,
    /// Why the command fails even if the stream is in sync.
    pub(super) problem: Option<Message>,
    pub(super) lag_entries: Option<u64>,
    pub(super) check: Option<CheckPage>,
}

/// Ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum InSync {
    Promoted,
    Yes,
    Unknown,
    No,
}

const HEADINGS: [&str; 6] = ["STREAM", "IN SYNC", "LAG", "INSTANCES", "ADDRESS", "DETAIL"];
const NONE: &str = "-";

struct Verdict<'a> {
    in_sync: InSync,
    detail: &'a str,
}

struct Row {
    in_sync: InSync,
    cells: [String; HEADINGS.len()],
}

impl InSync {
    fn cell(self) -> String {
        let text = match self {
            Self::Promoted => NONE,
            Self::Yes => "yes",
            Self::Unknown => "unknown",
            Self::No => "no",
        };
        text.to_owned()
    }

    fn paint(self, screen: Screen, text: &str) -> String {
        match self {
            Self::Promoted => text.to_owned(),
            Self::Yes => screen.good(text),
            Self::Unknown => screen.warning(text),
            Self::No => screen.bad(text),
        }
    }
}

impl Overview {
    /// The exit code for the worst stream. Promoted streams are ignored.
    pub(super) fn exit(&self) -> Exit {
        let mut writers = self.streams.iter().flat_map(|stream| &stream.writer);
        match self.rows().iter().map(|row| row.in_sync).max() {
            _ if writers.any(|writer| writer.problem.is_some()) => Exit::Negative,
            Some(InSync::Yes) => Exit::Ok,
            Some(InSync::Unknown) => Exit::Unknown,
            Some(InSync::No | InSync::Promoted) | None => Exit::Negative,
        }
    }

    fn rows(&self) -> Vec<Row> {
        let missing = self.missing_streams.iter().map(|name| {
            let detail = "never started: the standby has no checkpoint";
            Row {
                in_sync: InSync::No,
                cells: [name, "no", NONE, NONE, NONE, detail].map(printable),
            }
        });
        let stored = self.streams.iter().map(Stream::row);
        stored.chain(missing).collect()
    }

    pub(super) fn table(&self, screen: Screen) -> String {
        let rows = self.rows();
        let mut cells = Vec::from_iter(rows.first().map(|_| HEADINGS.map(str::to_owned)));
        for row in &rows {
            let mut painted = row.cells.clone();
            painted[1] = row.in_sync.paint(screen, &painted[1]);
            cells.push(painted);
        }
        let mut lines = terminal::table(&cells);
        lines.push(self.summary(&rows));
        lines.join("\n")
    }

    fn summary(&self, rows: &[Row]) -> String {
        let streams = pluralize(rows.len(), "stream");
        let mut parts = vec![format!("standby {}: {streams}", self.standby_cluster_id)];
        for (kind, name) in [
            (InSync::Yes, "in sync"),
            (InSync::No, "not in sync"),
            (InSync::Unknown, "unknown"),
            (InSync::Promoted, "promoted"),
        ] {
            let count = rows.iter().filter(|row| row.in_sync == kind).count();
            parts.extend((count > 0).then(|| format!("{count} {name}")));
        }
        parts.join(", ")
    }
}

impl Stream {
    /// Only the active instance can verify that a stream is in sync. A held lock proves nothing,
    /// because a halted instance holds it too.
    fn verdict(&self) -> Verdict<'_> {
        let error =
            self.stored.error.as_ref().or(self.writer_unknown.as_ref()).map_or("", Message::cause);
        let verdict = |in_sync, detail| Verdict { in_sync, detail };
        match (self.stored.state, &self.writer) {
            (StoredState::Promoted, _) => verdict(InSync::Promoted, "promoted"),
            (StoredState::Promoting, _) => {
                verdict(InSync::No, "a promotion has started, not finished")
            }
            (_, Some(writer)) => match &writer.not_in_sync {
                Some(why) => verdict(InSync::No, why.cause()),
                None => verdict(InSync::Yes, writer.problem.as_ref().map_or("", Message::cause)),
            },
            (_, None) if !self.stored.is_locked => verdict(InSync::No, error),
            (StoredState::Installing, None) => verdict(InSync::No, "a snapshot is being installed"),
            (_, None) => verdict(InSync::Unknown, error),
        }
    }

    fn row(&self) -> Row {
        let Verdict { in_sync, detail } = self.verdict();
        let address = self.writer.as_ref().map(|writer| writer.status_address.as_str());
        let unless_promoted = |cell| {
            if in_sync == InSync::Promoted { NONE.to_owned() } else { cell }
        };
        let cells = [
            &self.stored.name,
            &in_sync.cell(),
            &unless_promoted(self.lag()),
            &unless_promoted(self.instances()),
            address.unwrap_or(NONE),
            detail,
        ];
        Row { in_sync, cells: cells.map(printable) }
    }

    /// The instance's figure comes first: the checkpoint of an idle prefix is behind on purpose.
    fn lag(&self) -> String {
        let entries = self.writer.as_ref().and_then(|writer| writer.lag_entries);
        match (entries, self.lag_revisions) {
            (Some(entries), _) => pluralize(entries, "entry"),
            (None, Some(revisions)) => pluralize(revisions, "revision"),
            (None, None) => NONE.to_owned(),
        }
    }

    fn instances(&self) -> String {
        let active = u8::from(self.stored.is_locked);
        match self.stored.waiting {
            0 => format!("{active} active"),
            passive => format!("{active} active, {passive} passive"),
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::text::message;
    use etcd_syncer_harness::report_wording::{Cases, changed, strings};

    use super::*;

    /// A stream whose active instance reports that it is in sync.
    fn stream(name: &str, change: impl FnOnce(&mut Stream)) -> Stream {
        let stream = Stream {
            stored: StoredStream {
                name: name.to_owned(),
                state: StoredState::Streaming,
                error: None,
                checkpoint: None,
                is_locked: true,
                replicas: Vec::new(),
                waiting: 0,
                status_addresses: Vec::new(),
            },
            lag_revisions: Some(9),
            lag_unknown: None,
            writer: Some(WriterStatus {
                url: "http://l1:2390".to_owned(),
                status_address: "l1:2391".to_owned(),
                not_in_sync: None,
                problem: None,
                lag_entries: Some(0),
                check: None,
            }),
            writer_unknown: None,
        };
        changed(stream, change)
    }

    /// A stream for which no instance responds.
    fn silent(name: &str, state: StoredState, is_locked: bool) -> Stream {
        stream(name, |stream| {
            stream.stored.state = state;
            stream.stored.is_locked = is_locked;
            let why = if is_locked { "no response" } else { "no instance is running" };
            stream.writer = None;
            stream.writer_unknown = Some(why.into());
            if state == StoredState::Unreadable {
                stream.stored.error = Some("a newer format".into());
                stream.lag_revisions = None;
            }
        })
    }

    #[test]
    fn table_of_streams() {
        use StoredState::{Installing, Promoted, Promoting, Streaming, Unreadable};
        let mut cases = Cases::default();
        let mut case = |heading: &str, streams, missing: &[&str]| {
            let overview = Overview {
                standby_cluster_id: "b".to_owned(),
                streams,
                missing_streams: strings(missing),
            };
            let heading = format!("{heading} (exit code {})", overview.exit().code());
            cases.add(&heading, &overview.table(Screen::default()));
        };
        let in_sync = || stream("with-a-passive", |stream| stream.stored.waiting = 1);
        let promoted = || silent("promoted", Promoted, false);
        case("no stream", Vec::new(), &[]);
        case("only a promoted stream", vec![promoted()], &[]);
        case("the others are in sync", vec![in_sync(), promoted()], &[]);
        let misrouted = stream("misrouted", |stream| {
            stream.writer.as_mut().unwrap().problem = Some("clients use the standby".into());
        });
        case("a stream is in sync, but has a problem", vec![in_sync(), misrouted], &[]);
        let unknown = vec![
            in_sync(),
            silent("locked", Streaming, true),
            silent("locked-unreadable", Unreadable, true),
        ];
        case("instances hold the lock, but do not respond", unknown, &[]);
        let halted = stream("halted", |stream| {
            let writer = stream.writer.as_mut().unwrap();
            writer.not_in_sync = Some(message!["halted: \u{1b}[2J", hint = "omitted"]);
            writer.lag_entries = None;
        });
        let failing = vec![
            halted,
            silent("stopped", Streaming, false),
            silent("stopped-unreadable", Unreadable, false),
            silent("installing", Installing, true),
            silent("promoting", Promoting, false),
        ];
        case("streams that are not in sync", failing, &["only-configured"]);
        cases.assert("status_overview");
    }
}
