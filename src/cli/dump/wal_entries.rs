//! Prints raft entries for `dump wal`, one per line, with their effects if these can be evaluated.

use std::collections::BTreeMap;
use std::io::{self, Write};

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_model::pipeline::Tally;
use etcd_syncer_model::pipeline::entry::{self, Committed};
use etcd_syncer_model::pipeline::resolve::{EntryOutcome, Resolved};
use etcd_syncer_source::files::offline::{self, OfflineResolver};
use etcd_syncer_source::raft::learner::Membership;
use serde_json::{Value, json};

use super::items::{Fields, Show, fields, text};
use super::request_fields::keys;

/// Which entries are printed, and how.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Listing {
    /// Print one JSON object per line.
    #[arg(long)]
    pub(super) json: bool,
    /// Index of the first entry to show.
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    from: u64,
    /// Index of the last entry to show.
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
    #[command(flatten)]
    show: Show,
}

/// Prints entries in order.
#[derive(Debug)]
pub(super) struct Lines<'a, W> {
    out: &'a mut W,
    options: &'a Listing,
    /// `None` if there is no initial state, or after an entry could not be evaluated.
    pub(super) effects: Option<OfflineResolver>,
    /// The last index that is known to be committed.
    commit_index: RaftIndex,
    /// The counts for each kind of entry.
    totals: BTreeMap<&'static str, Tally>,
}

impl<'a, W: Write> Lines<'a, W> {
    pub(super) fn new(
        out: &'a mut W,
        options: &'a Listing,
        effects: Option<OfflineResolver>,
        commit_index: RaftIndex,
    ) -> Self {
        Self { out, options, effects, commit_index, totals: BTreeMap::new() }
    }

    /// Prints an entry. `membership` is the state before the entry, and is updated.
    pub(super) fn entry(
        &mut self,
        committed: Committed,
        membership: &mut Membership,
    ) -> io::Result<()> {
        let mut line = Fields::new();
        let kind = match entry::decode(&committed) {
            Ok(entry) => {
                line.insert("request".to_owned(), self.options.show.op(&entry.op).into());
                if !entry.header.username.is_empty() {
                    line.insert("user".to_owned(), entry.header.username.as_str().into());
                }
                let kind = entry.op.kind();
                self.evaluate(&entry, &mut line);
                kind
            }
            Err(error) => {
                line.insert("error".to_owned(), error.to_string().into());
                self.stop_evaluating(&error.to_string(), &mut line);
                "unreadable"
            }
        };
        // An entry that cannot be decoded is already marked as unreadable above.
        if let Ok(entry) = offline::with_members(membership, committed.clone())
            && let Some(members) = entry.members
            && let Some(effects) = &mut self.effects
        {
            effects.set_voters(members.voters.len());
        }
        let had_effect = line.get("effect").is_some_and(Value::is_object);
        let total = self.totals.entry(kind).or_default();
        total.without_effect += u64::from(!had_effect);
        total.with_effect += u64::from(had_effect);
        if committed.index > self.commit_index {
            line.insert("undetermined".to_owned(), true.into());
        }
        let index = committed.index.0;
        if index < self.options.from || self.options.to.is_some_and(|last| index > last) {
            return Ok(());
        }
        self.print(&committed, kind, line)
    }

    fn evaluate(&mut self, entry: &entry::Entry, line: &mut Fields) {
        let Some(effects) = &mut self.effects else {
            return;
        };
        // Entries that the state already includes are not resolved again.
        if entry.index <= effects.state().position().index {
            return;
        }
        match effects.apply(entry) {
            Ok(resolved) => {
                line.insert("effect".to_owned(), effect(&resolved));
                if let EntryOutcome::None(reason) = resolved.outcome {
                    line.insert("no_effect".to_owned(), reason.into());
                }
                if resolved.disagreement.is_some() {
                    line.insert("members_may_disagree".to_owned(), true.into());
                }
            }
            Err(error) => self.stop_evaluating(&error.to_string(), line),
        }
    }

    /// Stops evaluating effects from this entry on.
    fn stop_evaluating(&mut self, why: &str, line: &mut Fields) {
        if self.effects.take().is_some() {
            line.insert("effects_unknown_from_here".to_owned(), why.into());
        }
    }

    fn print(&mut self, committed: &Committed, kind: &str, line: Fields) -> io::Result<()> {
        let index = committed.index.0;
        let term = committed.term.0;
        if self.options.json {
            let mut all = line;
            all.retain(|_, value| !value.is_null());
            all.insert("index".to_owned(), index.into());
            all.insert("term".to_owned(), term.into());
            all.insert("kind".to_owned(), kind.into());
            return writeln!(self.out, "{}", Value::Object(all));
        }
        let mut words = vec![format!("{index:>8} {term:>4}  {kind:<16}")];
        for (name, value) in line {
            match (name.as_str(), value) {
                (_, Value::Null) => {}
                ("request", Value::Object(request)) => {
                    for (name, value) in request {
                        words.push(format!("{name}={value}"));
                    }
                }
                (name, value) => words.push(format!("| {name}={value}")),
            }
        }
        writeln!(self.out, "{}", words.join(" ").trim_end())
    }

    /// Prints the number of entries of each kind.
    pub(super) fn finish(self) -> io::Result<()> {
        let has_effects = self.effects.is_some();
        if self.options.json {
            let totals = self.totals.iter().map(|(kind, total)| {
                let count = total.with_effect + total.without_effect;
                let with_effect = has_effects.then_some(total.with_effect);
                (*kind, fields(json!({"entries": count, "with_effect": with_effect})))
            });
            return writeln!(self.out, "{}", json!({"totals": Value::from_iter(totals)}));
        }
        for (kind, Tally { with_effect, without_effect }) in &self.totals {
            write!(self.out, "total {kind}: {}", with_effect + without_effect)?;
            if has_effects {
                write!(self.out, ", {with_effect} with effect")?;
            }
            writeln!(self.out)?;
        }
        Ok(())
    }
}

/// The effect of an entry; null if it had none.
fn effect(resolved: &Resolved) -> Value {
    if matches!(resolved.outcome, EntryOutcome::None(_)) {
        return Value::Null;
    }
    let change = &resolved.change;
    let puts = Vec::from_iter(change.puts.keys().map(|key| text(key)));
    let deletes = change.deletes.iter().map(|range| keys(range.start(), &range.request_end()));
    let deletes = Vec::from_iter(deletes);
    let mut shown = fields(json!({
        "revision": resolved.revision.0,
        "puts": (!puts.is_empty()).then_some(puts),
        "deletes": (!deletes.is_empty()).then_some(deletes),
        "auth_changes": change.auth.as_ref().map(|auth| auth.count()).filter(|count| *count > 0),
        "alarm": (resolved.kind == "alarm").then_some(true),
        "compacted": (resolved.kind == "compaction").then_some(resolved.compact_revision.0),
    }));
    for (id, ttl) in &change.leases {
        let id = id.to_string();
        match ttl {
            Some(ttl) => shown.insert("granted".to_owned(), json!({"lease": id, "ttl": ttl})),
            None => shown.insert("revoked".to_owned(), id.into()),
        };
    }
    shown.into()
}
