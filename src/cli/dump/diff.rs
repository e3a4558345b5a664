//! Implements `etcd-syncer dump diff`: prints the differences between two etcd databases.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;

use etcd_syncer_archive::SnapshotKey;
use etcd_syncer_base::text::{ToMessage as _, printable};
use etcd_syncer_config::SnapshotKeyArgs;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{Digest, DigestKey};
use etcd_syncer_model::snapshot::{self, LiveKey};
use serde_json::json;

use super::Stop;
use super::items::{self, Database, Fields, HIDDEN, Item, Show};

/// Options of `dump diff`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    /// A saved snapshot, a database file, or the data directory of a stopped member.
    #[arg(value_name = "FIRST")]
    first: PathBuf,
    /// The database to compare it with, in any of the same forms.
    #[arg(value_name = "SECOND")]
    second: PathBuf,
    /// Compare only the keys and their values, without etcd-syncer's own keys. Revisions, leases
    /// and members always differ between a cluster and its replay.
    #[arg(long)]
    values_only: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    /// Read saved snapshots even if their hashes do not match.
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    show: Show,
    #[command(flatten)]
    pub(super) key: SnapshotKeyArgs,
}

pub(super) fn dump(args: &Args, key: &SnapshotKey, out: &mut impl Write) -> Result<(), Stop> {
    let read = |path| Database::read(path, key, args.skip_hash_check).map_err(Stop::CannotTell);
    let first = read(&args.first)?;
    let second = read(&args.second)?;
    let mut lines = Lines { out, as_json: args.json, totals: BTreeMap::new() };
    if !args.values_only {
        compare_items(&first, &second, args.show, &mut lines)?;
    }
    compare_keys(&first, &second, args, &mut lines)?;
    lines.finish()
}

/// Compares everything except the keys.
fn compare_items(
    first: &Database,
    second: &Database,
    show: Show,
    lines: &mut Lines<'_, impl Write>,
) -> Result<(), Stop> {
    let mut both: BTreeMap<(&str, String), [Option<Item>; 2]> = BTreeMap::new();
    for (side, database) in [first, second].into_iter().enumerate() {
        for item in items::items(&database.contents) {
            let sides = both.entry((item.kind, item.name.clone())).or_default();
            sides[side] = Some(item);
        }
    }
    for ((kind, name), [a, b]) in both {
        if a == b {
            continue;
        }
        let secrets_differ = matches!((&a, &b), (Some(a), Some(b)) if a.secret != b.secret);
        let mut sides = [a, b].map(|item| item.map(|item| item.shown(show)));
        keep_differing(&mut sides, |field| field == "password" && secrets_differ);
        lines.print(kind, &name, sides)?;
    }
    Ok(())
}

fn compare_keys(
    first: &Database,
    second: &Database,
    args: &Args,
    lines: &mut Lines<'_, impl Write>,
) -> Result<(), Stop> {
    let Args { show, values_only, .. } = *args;
    let own_keys = reserved::range();
    let key = DigestKey::new(&std::array::from_fn(|_| fastrand::u8(..)));
    let left = Side::of(first, &key)?;
    let right = Side::of(second, &key)?;
    let [left_keys, right_keys] =
        [&left, &right].map(|side| side.database.contents.keys.iter().zip(&side.digests));
    for pair in itertools::merge_join_by(left_keys, right_keys, |(a, _), (b, _)| a.key.cmp(b.key)) {
        let (a, b) = pair.left_and_right();
        let (a, left_digest) = a.unzip();
        let (b, right_digest) = b.unzip();
        let values_differ = left_digest != right_digest;
        if let (Some(a), Some(b)) = (&a, &b)
            && !values_differ
            && (values_only || is_same(a, b))
        {
            continue;
        }
        let name = a.or(b).map_or(&b""[..], |key| key.key);
        if values_only && own_keys.contains(name) {
            continue;
        }
        let name = items::text(name);
        let mut sides = [left.shown(a, show)?, right.shown(b, show)?];
        keep_differing(&mut sides, |field| field == "value" && values_differ);
        lines.print("key", &name, sides)?;
    }
    Ok(())
}

/// True if the revisions, the version and the lease are equal.
fn is_same(a: &LiveKey<'_>, b: &LiveKey<'_>) -> bool {
    let metadata = |key: &LiveKey<'_>| (key.created, key.modified, key.version, key.lease);
    metadata(a) == metadata(b)
}

/// One of the two databases.
struct Side<'a> {
    database: &'a Database,
    digests: Vec<Digest>,
}

impl<'a> Side<'a> {
    fn of(database: &'a Database, key: &DigestKey) -> Result<Self, Stop> {
        let digests = snapshot::digests(&database.file, &database.contents.keys, key);
        Ok(Self {
            database,
            digests: digests.map_err(|error| Stop::CannotTell(error.to_message()))?,
        })
    }

    /// The fields of a key, with its value or a placeholder.
    fn shown(&self, key: Option<LiveKey<'_>>, show: Show) -> Result<Option<Fields>, Stop> {
        let Some(key) = key else {
            return Ok(None);
        };
        let mut shown = items::key(&key);
        let value = if show.values {
            let value = snapshot::value(&self.database.file, key.value);
            items::text(&value.map_err(|error| Stop::CannotTell(error.to_message()))?)
        } else {
            HIDDEN.to_owned()
        };
        shown.insert("value".to_owned(), value.into());
        Ok(Some(shown))
    }
}

/// Removes the fields that are equal on both sides. `differs` reports differences in hidden fields,
/// whose placeholders are always equal.
fn keep_differing(sides: &mut [Option<Fields>; 2], differs: impl Fn(&str) -> bool) {
    let [Some(a), Some(b)] = sides else {
        return;
    };
    a.retain(|field, value| {
        let is_equal = b.get(field) == Some(&*value) && !differs(field);
        if is_equal {
            b.remove(field);
        }
        !is_equal
    });
}

/// Prints differences and counts them.
struct Lines<'a, W> {
    out: &'a mut W,
    as_json: bool,
    totals: BTreeMap<String, u64>,
}

impl<W: Write> Lines<'_, W> {
    /// Prints an item from both databases. A side is `None` if the item is missing there.
    fn print(&mut self, kind: &str, name: &str, sides: [Option<Fields>; 2]) -> io::Result<()> {
        *self.totals.entry(kind.to_owned()).or_default() += 1;
        let [first, second] = sides;
        if self.as_json {
            let line = json!({"kind": kind, "id": name, "first": first, "second": second});
            return writeln!(self.out, "{line}");
        }
        let mark = match (&first, &second) {
            (_, None) => '-',
            (None, _) => '+',
            (Some(_), Some(_)) => '!',
        };
        write!(self.out, "{mark} {kind}")?;
        if !name.is_empty() {
            write!(self.out, " {}", printable(name))?;
        }
        let is_both = mark == '!';
        let [first, second] = [first, second].map(Option::unwrap_or_default);
        let names = first.keys().chain(second.keys().filter(|name| !first.contains_key(*name)));
        for field in names {
            match (first.get(field), second.get(field)) {
                (Some(a), Some(b)) => write!(self.out, " {field}={a} -> {b}")?,
                (Some(a), None) if is_both => write!(self.out, " {field}={a} -> none")?,
                (None, Some(b)) if is_both => write!(self.out, " {field}=none -> {b}")?,
                (Some(value), None) | (None, Some(value)) => write!(self.out, " {field}={value}")?,
                (None, None) => {}
            }
        }
        writeln!(self.out)
    }

    /// Prints the number of differences.
    fn finish(self) -> Result<(), Stop> {
        if self.as_json {
            writeln!(self.out, "{}", json!({"differences": self.totals}))?;
        } else if self.totals.is_empty() {
            writeln!(self.out, "no difference")?;
        } else {
            let totals: Vec<String> =
                self.totals.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
            writeln!(self.out, "differences: {}", totals.join(", "))?;
        }
        if self.totals.is_empty() { Ok(()) } else { Err(Stop::Differs) }
    }
}
