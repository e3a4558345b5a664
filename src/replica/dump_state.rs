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
use std::io::{BufWriter, Write};
use std::path::Path;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use itertools::Itertools as _;
use serde_json::json;

/// Writes the file under a temporary name, and renames it when it is complete.
pub fn write(path: &Path, state: &PrimaryState) -> Result<(), Fatal> {
    let partial = path.with_extension("partial");
    let written = File::create(&partial)
        .and_then(|file| {
            let mut out = BufWriter::new(file);
            lines(&mut out, state)?;
            out.flush()
        })
        .and_then(|()| std::fs::rename(&partial, path));
    written.map_err(|error| {
        Fatal::new(
            Cause::Failed,
            format!("--dump-state {}: {error}", path.display()),
        )
    })
}

fn lines(out: &mut impl Write, state: &PrimaryState) -> std::io::Result<()> {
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
        writeln!(
            out,
            "{}",
            json!({ "lease": id, "ttl": lease.ttl(), "keys": keys })
        )?;
    }
    Ok(())
}

fn hex(bytes: &[u8]) -> String {
    format!("{:02x}", bytes.iter().format(""))
}
