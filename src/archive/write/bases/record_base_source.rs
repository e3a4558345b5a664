//! Records which member has sent a base, and whether another member must confirm that base. IO.

use etcd_syncer_base::etcd::ids::MemberId;
use serde::{Deserialize, Serialize};

use super::upload_base::until_stored;
use crate::base_schedule::BaseReason;
use crate::note::{Note, Verdict};
use crate::object::{Base, Object, Timeline};
use crate::write::archiver::Archiver;
use crate::write::inventory::Inventory;
use crate::write::primary::Snapshot;
use crate::write::recording::Recording;
use crate::write::state_file::StateFile;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct BaseSource {
    member: MemberId,
    confirmation: Confirmation,
}

/// How a second member vouches for a base.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Confirmation {
    /// No other member is available.
    Waived,
    /// The log leads to the base from another member's base.
    ByComparison,
    ByLaterBase,
}

/// The source of a cluster's spooled base, which a later process may have to upload.
#[derive(Default, Serialize, Deserialize)]
struct SpooledSource {
    timeline: String,
    source: Option<BaseSource>,
}

impl BaseSource {
    /// Decides whether the snapshot that a member has just sent needs a confirmation. `None` if
    /// that member is unknown.
    pub(super) async fn of(
        snapshot: &Snapshot,
        reason: BaseReason,
        inventory: &Inventory,
        recording: &Recording,
    ) -> Option<Self> {
        let member = snapshot.applied?.member;
        let timeline = recording.timeline;
        let is_after_gap = reason == BaseReason::Gap;
        let (last_member, is_last_unconfirmed) = {
            let catalog = inventory.catalog.borrow();
            let last = catalog.last_agreed_base(timeline);
            (
                last.and_then(|last| catalog.member_of(&last)),
                catalog.unconfirmed_last_base(timeline).is_some(),
            )
        };
        if !is_after_gap && last_member.is_some_and(|last| last != member) {
            return Some(Self { member, confirmation: Confirmation::ByComparison });
        }
        let voters = recording.snapshots.voters(timeline.cluster).await;
        let distrusted = inventory.catalog.borrow().distrusted_members_of(timeline.cluster);
        let mut reachable = voters.into_iter().flat_map(|voters| voters.reachable);
        let has_other = reachable.any(|other| other != member && !distrusted.contains(&other));
        let lacks_reference = is_after_gap || is_last_unconfirmed;
        let is_suspect = lacks_reference && distrusted.contains(&member);
        let confirmation =
            if has_other || is_suspect { Confirmation::ByLaterBase } else { Confirmation::Waived };
        Some(Self { member, confirmation })
    }

    /// Adds the verdicts about the base. A doubt is stored before the base is, so that no reader
    /// sees the base without it.
    pub(super) async fn record(self, inventory: &Inventory, base: &Object<Base>) {
        let note = |verdict| Note::Verdict { object: base.id(), verdict };
        inventory.add_verdict(note(Verdict::TakenFrom(self.member)));
        match self.confirmation {
            Confirmation::Waived => {}
            Confirmation::ByComparison => inventory.add_verdict(note(Verdict::Rotated)),
            Confirmation::ByLaterBase => inventory.add_verdict(note(Verdict::Unconfirmed)),
        }
        until_stored(inventory, || inventory.save_verdicts()).await;
    }

    pub(super) fn save_for_spooled_base(self, archiver: &Archiver, timeline: Timeline) {
        let spooled = SpooledSource { timeline: timeline.to_string(), source: Some(self) };
        file_for(archiver, timeline).save(&spooled);
    }

    /// `None` for a base that version 0.6.0 has spooled.
    pub(super) fn of_spooled_base(archiver: &Archiver, timeline: Timeline) -> Option<Self> {
        let spooled: SpooledSource = file_for(archiver, timeline).load();
        spooled.source.filter(|_| spooled.timeline == timeline.to_string())
    }
}

/// The spool has at most one base of each cluster.
fn file_for(archiver: &Archiver, timeline: Timeline) -> StateFile {
    let path = archiver.directory.join(format!("source-of-base-{}.json", timeline.cluster));
    StateFile::new(path, &archiver.inventory.store, "no other member will confirm a kept base")
}
