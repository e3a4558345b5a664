//! The writes that the instance on this host had not uploaded when a `restore` began. IO.

use std::path::Path;

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{Reached, Reader};
use etcd_syncer_archive::write::{Counted, SpooledWrites, last_spooled};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use tokio::time::{Instant, sleep};

use crate::cli::catch_up::{LIST_EVERY, STORED_WITHIN};
use crate::cli::options::ReaderArgs;

pub(super) struct PendingUploads<'a> {
    data_dir: &'a Path,
    spooled: Vec<SpooledWrites>,
}

impl<'a> PendingUploads<'a> {
    /// `None` if no upload is known to be pending.
    pub(super) fn read(data_dir: &'a Path) -> Option<Self> {
        match last_spooled(data_dir, Counted::DataAndMembership) {
            Ok(spooled) if spooled.is_empty() => None,
            Ok(spooled) => Some(Self { data_dir, spooled }),
            Err(error) => {
                let shown = data_dir.display();
                tracing::warn!("cannot check {shown} for pending uploads: {error}");
                None
            }
        }
    }

    /// Opens the archive once it has the writes, or once a routine upload has had its time.
    pub(super) async fn open_after_upload(&self, args: &ReaderArgs) -> Result<Reader, Fatal> {
        let deadline = Instant::now() + STORED_WITHIN;
        loop {
            let reader = args.open_for(Target::Latest).await?;
            if self.are_stored(&reader) || Instant::now() >= deadline {
                return Ok(reader);
            }
            sleep(LIST_EVERY).await;
        }
    }

    fn are_stored(&self, reader: &Reader) -> bool {
        let ranges = reader.whole_catalog().ranges();
        self.spooled.iter().all(|writes| {
            ranges
                .iter()
                .any(|range| range.timeline() == writes.timeline && range.last >= writes.last)
        })
    }

    /// Refuses a state that lacks pending writes, unless the operator asks for its revision.
    pub(super) fn check_included(&self, restored: &Reached) -> Result<(), Fatal> {
        if !self.spooled.iter().any(|writes| is_later(writes, restored)) {
            return Ok(());
        }
        let shown = self.data_dir.display();
        let revision = restored.revision;
        Err(fatal![
            Cause::Failed,
            "the archive lacks entries that {shown} has not uploaded yet",
            hint = "run the instance until its status shows no pending upload, and restore again",
            hint = "to restore without them, pass --until-revision={revision}"
        ]
        .with_id("uploads-pending"))
    }
}

fn is_later(writes: &SpooledWrites, restored: &Reached) -> bool {
    let timeline = writes.timeline;
    if timeline == restored.timeline {
        writes.last > restored.index
    } else if timeline.is_watch() && timeline.cluster == restored.timeline.cluster {
        writes.last.0 > restored.revision.0.unsigned_abs()
    } else {
        // Until its upload, no link orders a timeline such as that of a new primary.
        writes.time > restored.time
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_archive::Timeline;
    use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision};

    use etcd_syncer_base::time::Timestamp;

    use super::*;

    #[test]
    fn the_spool_of_another_cluster_counts_if_it_is_newer() {
        let spooled = &SpooledWrites {
            timeline: Timeline::of_watch(ClusterId(2), 1),
            last: RaftIndex(5),
            time: Timestamp(1_798_626_972_514),
        };
        let restored_at = |time| Reached {
            timeline: Timeline::of_watch(ClusterId(1), 1),
            revision: Revision(9),
            index: RaftIndex(9),
            time: Timestamp(time),
            complete_until: None,
            users_until: None,
            users_polled_at: None,
            is_time_ambiguous: false,
            standing: etcd_syncer_archive::Standing::Trusted,
        };
        assert!(is_later(spooled, &restored_at(1_798_626_972_000)));
        assert!(!is_later(spooled, &restored_at(1_798_626_973_000)));
    }
}
