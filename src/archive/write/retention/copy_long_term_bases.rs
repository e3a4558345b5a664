//! Stores the long-term copies of the bases that `--archive-keep` selects. IO.
//!
//! A base is copied while it is new, because it may be in cold storage by the time that it expires.

use std::io::{self, Write as _};

use etcd_syncer_base::exit::Fatal;
use xxhash_rust::xxh3::Xxh3;

use crate::object::{Base, Object};
use crate::read_error::{Obstacle, ReadError};
use crate::scratch::ScratchFile;
use crate::write::archiver::Archiver;

pub(crate) async fn copy_long_term_bases(
    archiver: &Archiver,
    bases: Vec<Object<Base>>,
) -> Result<(), Fatal> {
    for base in bases {
        if let Err(failure) = copy(archiver, base).await {
            archiver.inventory.handle_read_failure(failure).await?;
        }
    }
    Ok(())
}

/// Downloads the base, uploads it as a long-term copy, and reads the copy back. Copying through
/// this host verifies the checksum, and works for any size.
async fn copy(archiver: &Archiver, base: Object<Base>) -> Result<(), ReadError> {
    let Archiver { inventory, loader, .. } = archiver;
    let store = inventory.store.patient();
    let _disk = loader.disk.lock().await;
    let failed = |error: io::Error| loader.scratch.failed(&error);
    let mut file = loader.scratch.create().map_err(failed)?;
    let mut hash = Box::new(Xxh3::new());
    let mut receive = |part: &[u8]| {
        hash.update(part);
        file.write_all(part).map_err(failed)
    };
    store.get_as_stored(base, &mut receive).await?;
    let ScratchFile(file) = file.into_inner().map_err(|error| failed(error.into()))?;
    let copy = base.long_term_copy(hash.digest());
    let tag = store.put_base(&copy, &file).await?;
    inventory.add(&copy.to_string(), copy.bytes, tag);
    tracing::info!(event = "long-term-base-stored", base = %copy, "stored a long-term base");
    match store.check(copy).await {
        Ok(()) => Ok(inventory.delete_damage_verdict(copy.id()).await?),
        // The store may refuse to replace a damaged copy, so the next attempt must wait.
        Err(failure) if matches!(failure.obstacle(), Obstacle::Damaged(_)) => {
            inventory.mark_unusable(&failure).await;
            Err(failure.error.into())
        }
        Err(failure) => Err(failure),
    }
}
