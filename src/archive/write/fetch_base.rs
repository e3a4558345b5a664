//! Takes a snapshot of the primary, validates it, and compresses it for the upload. IO.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _};
use std::path::Path;

use futures_util::future::join_all;
use lz4_flex::frame::FrameEncoder;
use xxhash_rust::xxh3::Xxh3;

use crate::archive::object::{Base, Object, Timeline};
use crate::archive::time::Timestamp;
use crate::client::Cluster;
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use crate::exit::{Cause, Fatal};
use crate::snapshot::{self, DbFile, FileForm};

/// A member that may send a snapshot: a follower if there is one, to spare the leader. Successive
/// attempts try each member in turn.
pub(super) async fn choose_member(primary: &Cluster, attempt: usize) -> Result<Cluster, Fatal> {
    let members = primary.endpoints().iter().map(|url| async {
        let member = primary.member(url).require_reachable().await?;
        let status = member.status().await?;
        let is_leader = status
            .header()
            .is_some_and(|it| it.member_id() == status.leader());
        Ok::<_, Fatal>((is_leader, member))
    });
    let mut members = join_all(members).await;
    members.sort_by_key(|it| it.as_ref().map_or(2, |it| u8::from(it.0)));
    let reachable = members.iter().flatten().count();
    let (_, member) = members.swap_remove(attempt % reachable.max(1))?;
    match member.root_denial().await {
        Some(denial) => Err(member.fatal("take a snapshot of", &denial)),
        None => Ok(member),
    }
}

/// The temporary files in `directory` have no name, so a crash leaves none behind.
pub(super) async fn fetch(
    member: &Cluster,
    (timeline, learner): (Timeline, MemberId),
    is_first: bool,
    directory: &Path,
) -> Result<(Object<Base>, File), Fatal> {
    let failed = |error: io::Error| {
        Fatal::new(
            Cause::Failed,
            format!("cannot prepare the snapshot in --data-dir: {error}"),
        )
    };
    let create = || tempfile::tempfile_in(directory).map_err(failed);
    let (saved, compressed) = (create()?, create()?);
    // The read is linearizable, so the member has applied everything that the archive has.
    member.revision().await?;
    let applied = RaftIndex(member.status().await?.raft_applied_index());
    let applied = (applied, Revision(member.revision().await?));
    member.save(saved.try_clone().map_err(failed)?).await?;
    let time = Timestamp::now();
    if !member
        .member_list()
        .await?
        .iter()
        .any(|it| it.id == learner)
    {
        let text = format!(
            "the cluster at {} does not have this learner",
            member.endpoint()
        );
        return Err(Fatal::new(Cause::ClusterMismatch, text));
    }
    let preparing = tokio::task::spawn_blocking(move || {
        let base = describe(&saved, applied, time, is_first)?;
        let hash = compress(&saved, &compressed)?;
        Ok((
            Object::new(timeline, base, hash, compressed.metadata()?.len()),
            compressed,
        ))
    });
    preparing
        .await
        .map_err(|_| Fatal::panicked())?
        .map_err(failed)
}

fn describe(
    saved: &File,
    applied: (RaftIndex, Revision),
    time: Timestamp,
    is_first: bool,
) -> io::Result<Base> {
    let database = DbFile::of(saved.try_clone()?)?;
    if snapshot::check_hash(&database).map_err(io::Error::other)? != FileForm::Saved {
        return Err(io::Error::other("the snapshot is incomplete"));
    }
    let contents = snapshot::read(&database).map_err(io::Error::other)?;
    // The database's own index may omit the entries after the last write. Its revision shows
    // whether it has those writes, even if a load balancer has chosen another member.
    let index = match contents.revision >= applied.1 {
        true => contents.raft.index.max(applied.0),
        false => contents.raft.index,
    };
    Ok(Base {
        index,
        time,
        revision: contents.revision,
        is_first,
    })
}

/// Returns the hash of the compressed file.
fn compress(mut saved: &File, mut compressed: &File) -> io::Result<u64> {
    saved.rewind()?;
    let mut encoder = FrameEncoder::new(compressed);
    io::copy(&mut BufReader::with_capacity(1 << 20, saved), &mut encoder)?;
    encoder.finish()?;
    compressed.rewind()?;
    let (mut reader, mut hash) = (BufReader::with_capacity(1 << 20, compressed), Xxh3::new());
    while let bytes @ 1.. = reader.fill_buf()?.len() {
        hash.update(reader.buffer());
        reader.consume(bytes);
    }
    Ok(hash.digest())
}
