//! The section of the status page on both sites. Pure.

use etcd_syncer_base::text::Message;
use etcd_syncer_roles::{Contents, End, Roles, Survey};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SitePage {
    pub name: String,
    pub role: String,
    pub state: String,
    pub revision: Option<i64>,
    /// Why the site cannot be read.
    pub error: Option<Message>,
}

impl SitePage {
    /// The primary comes first.
    pub fn both(survey: &Survey) -> Vec<Self> {
        let first = survey.roles().primary().unwrap_or(End::Source);
        vec![Self::of(survey, first), Self::of(survey, first.other())]
    }

    /// Records that other evidence shows the site `name` to be replaced.
    pub(crate) fn note_replaced(&mut self, name: &str) {
        if self.name == name {
            "replaced".clone_into(&mut self.role);
        }
    }

    /// The sites are read only every few seconds, so a stream that is in sync has later revisions.
    pub(crate) fn advance_to(&mut self, primary: i64, standby: i64) {
        let latest = match self.role.as_str() {
            "primary" => primary,
            "standby" => standby,
            _ => return,
        };
        self.revision = self.revision.map(|revision| revision.max(latest));
    }

    fn of(survey: &Survey, end: End) -> Self {
        let site = &survey[end];
        let role = match survey.roles() {
            Roles::Undecided if site.reading.as_ref().is_err_and(|it| !it.is_misnamed) => "unknown",
            Roles::Undecided => "undecided",
            // The unreadable site may have replaced this one.
            Roles::Presumed(primary)
                if primary == end && survey.state(end).is_some_and(|state| !state.claims()) =>
            {
                "presumed"
            }
            roles if roles.primary() == Some(end) => "primary",
            Roles::Rejoining(_) => "rejoining",
            _ if survey.stranded() == Some(end) => "rejoining",
            _ if survey.unprotected().is_some() => "replaced",
            Roles::Presumed(_) if site.reading.is_err() => "unknown",
            Roles::Protected(_) | Roles::Moving(_) | Roles::Presumed(_) | Roles::Replaced(_) => {
                "standby"
            }
        };
        let state = match &site.reading {
            Err(unreadable) if unreadable.is_refused => "access_denied",
            Err(_) => "unreachable",
            Ok(state) if state.is_frozen() => "frozen",
            Ok(state) => match state.contents {
                Contents::Empty => "empty",
                Contents::Checkpoint => "has_checkpoint",
                Contents::Promoting => "being_promoted",
                Contents::Data | Contents::Promoted if state.is_full => "full",
                Contents::Data | Contents::Promoted => "accepts_writes",
            },
        };
        Self {
            name: site.name.clone(),
            role: role.to_owned(),
            state: state.to_owned(),
            revision: survey.state(end).map(|state| state.revision),
            error: site.reading.clone().err().map(|unreadable| unreadable.why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_revision_of_a_primary_or_standby_advances() {
        let advanced = |role: &str, revision| {
            let mut site = SitePage {
                name: "paris".to_owned(),
                role: role.to_owned(),
                state: String::new(),
                revision,
                error: None,
            };
            site.advance_to(9, 8);
            site.revision
        };
        assert_eq!(advanced("primary", Some(5)), Some(9));
        assert_eq!(advanced("standby", Some(5)), Some(8));
        assert_eq!(advanced("primary", Some(12)), Some(12));
        assert_eq!(advanced("replaced", Some(5)), Some(5));
        assert_eq!(advanced("standby", None), None);
    }
}
