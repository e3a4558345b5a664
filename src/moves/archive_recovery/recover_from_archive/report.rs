//! Reports what was recovered from the archive, and what the standby still lacks.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_base::text::plural::pluralize;

use super::{GAP, Recovery, shortfall};
use crate::archive_recovery::open_archive::{amount_of, restore_hint};
use crate::report::step_timings::StepLog;

impl Recovery<'_> {
    pub(super) fn report(&self, steps: &mut StepLog<'_>) {
        if let Some(revision) = self.compacted {
            let text = format!(
                "compacted the standby to make room for the archive's writes: a watch that \
                 resumes before revision {revision} is cancelled"
            );
            steps.warning("standby-compacted", text);
        }
        if self.result.entries > 0 {
            let entries = pluralize(self.result.entries, "entry");
            let revision = self.checkpoint.revision;
            steps.progress(
                "recovered-from-archive",
                format!("recovered {entries} from the archive, up to revision {revision}"),
            );
        }
        if let Some(doubt) = &self.doubt {
            let text =
                format!("the state that was recovered from the archive MAY BE WRONG: {doubt}");
            steps.warning("archived-state-doubtful", text);
        }
    }

    pub(super) fn report_missing(&mut self, steps: &mut StepLog<'_>) {
        let obstacle = self.obstacle.clone().unwrap_or_else(|| GAP.into());
        let is_short = self.lacks_entries || self.checkpoint.revision < self.expected;
        if is_short && !self.lacks_key {
            self.result.shortfall = Some(shortfall(&self.checkpoint, &obstacle));
        }
        let Some(missing) = self.missing else {
            return;
        };
        if missing.is_same_history {
            self.result.missing = missing.count;
        }
        let amount = amount_of(missing.count, missing.timeline);
        let mut intact = self.intact.iter();
        let intact = intact.find(|state| Some(state.timeline) == missing.restorable);
        let until = intact.map(|state| state.revision);
        let hint = restore_hint(self.clusters, missing.restorable, until);
        let text = message![
            "THE STANDBY LACKS {amount} that the archive has, because ",
            obstacle.cause(),
            hint
        ];
        steps.warning("archived-writes-missing", text);
    }

    pub(super) fn report_users(&self, changed: Result<usize, Fatal>, steps: &mut StepLog<'_>) {
        let since = self.users_as_of;
        let changed = match changed {
            Ok(changed) => changed,
            Err(error) => {
                let text = message![
                    "USERS, ROLES AND THE AUTH SETTING MAY BE OUTDATED, because those in the \
                     archive were not recovered: ",
                    error.message.cause(),
                    hint = "repeat any change of them since {since}"
                ];
                steps.warning("archived-users-missing", text);
                return;
            }
        };
        if changed > 0 {
            let changes = pluralize(changed, "change");
            let text = format!("recovered {changes} of users, roles and auth from the archive");
            steps.progress("users-recovered-from-archive", text);
        }
        let is_from_watch = !self.checkpoint.source.traits().has_raft_index;
        if changed > 0 || self.result.entries > 0 && is_from_watch {
            let text = message![
                "users, roles and the auth setting are known only up to {since}",
                hint = "repeat any later change of them"
            ];
            steps.warning("archived-users-unknown", text);
        }
    }
}
