//! Finds the writes that wait in a data directory for their upload. Commands use this to learn
//! whether the store lacks the latest writes. IO.

use std::io;
use std::path::Path;

use super::append_and_rotate::SPOOL_DIRECTORY;
use super::base_file::SpooledBase;
use super::spool_file::{Counted, SpoolFile, SpooledWrites};

/// Returns, for each timeline, the last write that waits for its upload in `data_dir`. An instance
/// may be running in that directory.
pub fn last_spooled(data_dir: &Path, counted: Counted) -> io::Result<Vec<SpooledWrites>> {
    let directory = data_dir.join(SPOOL_DIRECTORY);
    let mut found: Vec<SpooledWrites> = Vec::new();
    if !directory.try_exists()? {
        return Ok(found);
    }
    let spooled = SpooledBase::list(&directory)?;
    for file in SpoolFile::find_all(&directory)?.iter().rev() {
        let timeline = file.origin.timeline;
        if found.iter().any(|later| later.timeline == timeline) {
            continue;
        }
        match file.writes(spooled.iter().any(|base| base.timeline == timeline), counted) {
            Ok(writes) => found.extend(writes),
            // The file has just been uploaded.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex};
    use etcd_syncer_base::etcd::pb::archivepb::Record;
    use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
    use etcd_syncer_base::etcd::pb::{etcdpb, raftpb};
    use prost::Message as _;

    use super::*;
    use crate::Timeline;

    #[test]
    fn a_spooled_login_never_counts_and_a_membership_change_only_on_request() {
        let data_dir = tempfile::tempdir().unwrap();
        let spool = data_dir.path().join(SPOOL_DIRECTORY);
        fs::create_dir(&spool).unwrap();
        let request = etcdpb::InternalRaftRequest {
            header: Some(etcdpb::RequestHeader { id: 1, ..Default::default() }),
            ..Default::default()
        };
        let put = etcdpb::InternalRaftRequest { put: Some(Default::default()), ..request.clone() };
        let login =
            etcdpb::InternalRaftRequest { authenticate: Some(Default::default()), ..request };
        let entries =
            [6, 7, 9].into_iter().zip([put, login.clone(), login]).map(|(index, request)| {
                raftpb::Entry { index, data: request.encode_to_vec().into(), ..Default::default() }
            });
        let added = raftpb::ConfChange { node_id: 2, ..Default::default() };
        let membership_change = raftpb::Entry {
            r#type: 1,
            index: 8,
            data: added.encode_to_vec().into(),
            ..Default::default()
        };
        let mut entries = Vec::from_iter(entries);
        entries.insert(2, membership_change);
        let record = Record { after: 5, entries, ..Record::default() };
        let name = "0_8cc9da78b36d1115-ca3bace83d7c593e_3.6.1_3.6.1";
        fs::write(spool.join(name), crate::segment::framed(&record)).unwrap();
        let last = |counted| last_spooled(data_dir.path(), counted).unwrap()[0].last;
        assert_eq!(last(Counted::Data), RaftIndex(6));
        assert_eq!(last(Counted::DataAndMembership), RaftIndex(8));
    }

    #[test]
    fn only_segments_with_writes_count_as_spooled() {
        let data_dir = tempfile::tempdir().unwrap();
        let spool = data_dir.path().join(SPOOL_DIRECTORY);
        fs::create_dir(&spool).unwrap();
        let ends = || {
            let segments = last_spooled(data_dir.path(), Counted::Data).unwrap();
            Vec::from_iter(segments.iter().map(|segment| segment.last.0))
        };
        let timeline = Timeline::of_watch(ClusterId(1), 1);
        let mut record = Record { after: 5, ..Record::default() };
        fs::write(spool.join(format!("0_{timeline}")), crate::segment::framed(&record)).unwrap();
        assert!(ends().is_empty());

        let base = spool.join(format!("base_{timeline}_1"));
        fs::write(&base, "").unwrap();
        assert_eq!(ends(), [5]);
        fs::remove_file(base).unwrap();

        record.events.push(KeyValue { mod_revision: 6, ..KeyValue::default() });
        fs::write(spool.join(format!("1_{timeline}")), crate::segment::framed(&record)).unwrap();
        assert_eq!(ends(), [6]);
    }
}
