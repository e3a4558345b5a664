//! Implements `--dump-state`: writes the primary state, without values, as one JSON object per
//! line.
//!
//! | line | fields |
//! | --- | --- |
//! | first | `index`, `revision`, `compact_revision` |
//! | a key | `key` (hexadecimal), `create_revision`, `mod_revision`, `version`, `lease` (decimal) |
//! | a lease | `lease`, `ttl` (seconds), `keys` (hexadecimal) |
//!
//! Keys come first, in ascending order, followed by leases.

use std::fs::File;
use std::io::{self, BufWriter, Read as _, Write};
use std::path::Path;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_net::service_files::write_error;
use itertools::Itertools as _;
use serde_json::json;

/// Every dump starts with these bytes.
const START: &[u8] = br#"{"compact_revision":"#;

/// Fails if a dump at `path` would replace anything but an earlier dump or an empty file. This
/// protects every input of a command, under any of its names.
pub fn check(path: &Path) -> Result<(), Fatal> {
    let is_replaceable = match path.metadata() {
        Ok(metadata) => {
            metadata.is_file() && is_dump(path).map_err(|error| failed(path, &error))?
        }
        // Nothing can be overwritten there, and `write` reports an unusable path.
        Err(_) => true,
    };
    if is_replaceable {
        return Ok(());
    }
    let path = path.display();
    Err(fatal![
        Cause::Usage,
        "--dump-state would overwrite {path}, which is not an earlier dump",
        hint = "--dump-state is an output, so specify a new file"
    ]
    .with_id("dump-state-overwrites"))
}

fn is_dump(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    let file = File::open(path)?;
    file.take(START.len() as u64).read_to_end(&mut start)?;
    Ok(START.starts_with(&start))
}

/// Writes the file under a temporary name, and renames it when it is complete.
pub fn write(path: &Path, state: &PrimaryState) -> Result<(), Fatal> {
    check(path)?;
    let written = || {
        let partial = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        let mut out = BufWriter::new(partial.as_file());
        lines(&mut out, state)?;
        out.flush()?;
        drop(out);
        partial.persist(path).map_err(|error| error.error)?;
        Ok(())
    };
    written().map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &io::Error) -> Fatal {
    fatal![Cause::Failed, format!("--dump-state {}: ", path.display()), write_error(error)]
}

fn lines(out: &mut impl Write, state: &PrimaryState) -> io::Result<()> {
    let position = state.position();
    let first = json!({
        "index": position.index,
        "revision": position.revision,
        "compact_revision": position.compact_revision,
    });
    writeln!(out, "{first}")?;
    for (key, meta) in state.keys() {
        let line = json!({
            "key": hex(key),
            "create_revision": meta.created,
            "mod_revision": meta.modified,
            "version": meta.version,
            "lease": meta.lease,
        });
        writeln!(out, "{line}")?;
    }
    for (id, lease) in state.leases() {
        let keys: Vec<_> = lease.keys().map(hex).collect();
        writeln!(out, "{}", json!({ "lease": id, "ttl": lease.ttl(), "keys": keys }))?;
    }
    Ok(())
}

fn hex(bytes: &[u8]) -> String {
    format!("{:02x}", bytes.iter().format(""))
}
