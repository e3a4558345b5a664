//! Saves, lists and opens the file of a base that waits in the spool's directory for its upload.
//! The spooled events cannot be restored without that base, so the file outlasts the watch and the
//! process. Messages call it a kept base. IO.
//!
//! The file is named `base_TIMELINE_TIME`, and has the format of `etcdctl snapshot save`.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use etcd_syncer_base::time::Timestamp;
use etcd_syncer_net::service_files::{self, remove_if_present};
use itertools::Itertools as _;

use crate::object::Timeline;
use crate::scratch::check_space;
use crate::write::primary::Snapshot;

const PARTIAL: &str = "base.partial";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpooledBase {
    pub(crate) timeline: Timeline,
    pub(crate) time: Timestamp,
    path: PathBuf,
}

impl SpooledBase {
    /// Removes the file of an interrupted `save`, and returns the bases, the oldest first.
    pub(crate) fn clean_up_and_list(directory: &Path) -> io::Result<Vec<Self>> {
        remove_if_present(&directory.join(PARTIAL))?;
        Self::list(directory)
    }

    /// Returns the bases, the oldest first. This changes nothing, so it may run beside an instance.
    pub(crate) fn list(directory: &Path) -> io::Result<Vec<Self>> {
        fs::read_dir(directory)?.process_results(|entries| {
            let bases = entries.filter_map(|entry| Self::parse(entry.path()));
            bases.sorted_by_key(|base| base.time).collect()
        })
    }

    fn parse(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let (timeline, time) = name.strip_prefix("base_")?.split_once('_')?;
        Some(Self {
            timeline: Timeline::parse(timeline).ok()?,
            time: Timestamp(time.parse().ok()?),
            path,
        })
    }

    /// Copies the snapshot into the directory. It replaces any earlier base of the same cluster, so
    /// that a long outage does not fill the disk.
    pub(crate) fn save(
        directory: &Path,
        timeline: Timeline,
        snapshot: &Snapshot,
    ) -> io::Result<Self> {
        let earlier = Self::clean_up_and_list(directory)?;
        let partial = directory.join(PARTIAL);
        if let Err(error) = copy(&snapshot.file, &partial) {
            return remove_if_present(&partial).and(Err(error));
        }
        earlier
            .iter()
            .filter(|base| base.timeline.cluster == timeline.cluster)
            .try_for_each(Self::remove)?;
        let time = snapshot.time;
        let path = directory.join(format!("base_{timeline}_{}", time.0));
        fs::rename(partial, &path)?;
        Ok(Self { timeline, time, path })
    }

    pub(crate) fn open(&self) -> io::Result<Snapshot> {
        Ok(Snapshot { file: File::open(&self.path)?, applied: None, time: self.time })
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        remove_if_present(&self.path)
    }
}

fn copy(mut source: &File, path: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).open(path)?;
    check_space(&file, source.metadata()?.len())?;
    source.rewind()?;
    io::copy(&mut source, &mut file)?;
    service_files::hand_over(path)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::ClusterId;

    use super::*;

    #[test]
    fn the_file_of_an_earlier_process_is_found_and_replaced() {
        let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fixtures/polled-users/latest.db");
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        for name in ["base_cdf818194e3a8c32-we3cfcb0d3f7d29e1_1798667883147", PARTIAL] {
            fs::copy(stored, directory.join(name)).unwrap();
        }
        let earlier = SpooledBase::clean_up_and_list(directory).unwrap().remove(0);
        assert_eq!(earlier.time, Timestamp(1_798_667_883_147));

        let timeline = Timeline::of_watch(earlier.timeline.cluster, 1);
        let later = SpooledBase::save(directory, timeline, &earlier.open().unwrap()).unwrap();
        assert_eq!(fs::read_dir(directory).unwrap().count(), 1);
        assert_eq!(fs::read(&later.path).unwrap(), fs::read(stored).unwrap());

        let mut snapshot = later.open().unwrap();
        snapshot.time.0 += 1;
        let of_other_site = Timeline::of_watch(ClusterId(1), 1);
        let moved = SpooledBase::save(directory, of_other_site, &snapshot).unwrap();
        assert_eq!(SpooledBase::clean_up_and_list(directory).unwrap(), [later, moved]);
    }
}
