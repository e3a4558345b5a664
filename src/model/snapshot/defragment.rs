//! Copies a database without its free pages, as `etcdutl defrag` does. Pure.
//!
//! Free pages can be nearly all of a file, and they still contain deleted values.

use std::io::{self, Seek, Write};

use super::bbolt::{BboltWriter, Database, PageSource};
use super::error::DatabaseError;
use super::seed::{SeedError, copy_bucket};

/// Writes every record of every bucket to `out`. The result has no hash.
pub fn write_defragmented<S: PageSource, W: Write + Seek>(source: S, out: W) -> io::Result<W> {
    copy(source, out).map_err(|error| match error {
        SeedError::Read(error) => DatabaseError::into_io(error),
        SeedError::Write(error) => error,
    })
}

fn copy<S: PageSource, W: Write + Seek>(source: S, out: W) -> Result<W, SeedError> {
    let database = Database::open(source)?;
    let (mut walker, buckets) = database.buckets()?;
    let mut writer = BboltWriter::new(out)?;
    for named in buckets {
        copy_bucket(&mut walker, named, &mut writer)?;
    }
    Ok(writer.finish()?)
}
