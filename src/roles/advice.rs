//! Describes the roles, with the command to run next. Pure.

use etcd_syncer_base::text::{Command, Message, message};
use itertools::Itertools as _;

use super::derive_roles::{Contents, End, Roles, Site, SiteState, Survey};

impl Site {
    /// Completes a sentence that starts with the site's name.
    fn describe(&self) -> String {
        let state = match &self.reading {
            Ok(state) => state,
            Err(unreadable) => {
                return format!("cannot be read ({})", unreadable.why.cause());
            }
        };
        let what = match state.contents {
            Contents::Empty => return "is empty".to_owned(),
            Contents::Checkpoint if state.has_diverged => "is the standby of another history",
            Contents::Checkpoint if state.is_rejoining => "has not finished its rejoin",
            Contents::Checkpoint => "is a standby",
            Contents::Promoting => "is being promoted",
            Contents::Data | Contents::Promoted if state.is_frozen() => "is frozen",
            Contents::Data | Contents::Promoted if state.alarm_by.is_some() => "is partly frozen",
            Contents::Data | Contents::Promoted if state.is_full => "is full",
            Contents::Data | Contents::Promoted => "accepts writes",
        };
        format!("{what} at revision {}", state.revision)
    }
}

impl Survey {
    /// True if neither site can be read, so that nothing is known about the roles. A misnamed site
    /// has been read, and contradicts the file.
    pub fn is_unreadable(&self) -> bool {
        End::BOTH.into_iter().all(|end| {
            let reading = self[end].reading.as_ref();
            reading.is_err_and(|error| !error.is_misnamed)
        })
    }

    /// True if no server responds at either site.
    fn is_unreachable(&self) -> bool {
        self.is_unreadable() && self.refusing().is_none()
    }

    /// One sentence, without hints.
    pub fn summary(&self) -> Message {
        let roles = self.roles();
        let primary = &self[roles.primary().unwrap_or(End::Source)].name;
        let other = &self[roles.primary().map_or(End::Target, End::other)].name;
        let both = End::BOTH
            .iter()
            .map(|end| format!("{} {}", self[*end].name, self[*end].describe()))
            .join(", and ");
        match roles {
            Roles::Protected(_) => message!["{primary} is the primary, and {other} is its standby"],
            Roles::Rejoining(_) | Roles::Replaced(_) => {
                message!["{primary} is the primary, and {other} has not rejoined"]
                    .with_id("no-standby")
            }
            Roles::Moving(_) => message!["a move from {primary} to {other} is not finished"]
                .with_id("move-unfinished"),
            Roles::Presumed(_) => message!["{both}"].with_id("site-unreadable"),
            Roles::Undecided if self.is_unreadable() => {
                message!["{both}"].with_id("site-unreadable")
            }
            Roles::Undecided if self.is_one_cluster() => {
                message!["{primary} and {other} have the same cluster ID"].with_id("same-cluster")
            }
            Roles::Undecided => {
                message!["the records show no primary: {both}"].with_id("roles-undecided")
            }
        }
    }

    /// The summary, with what the operator can do.
    pub fn advice(&self) -> Message {
        End::BOTH
            .into_iter()
            .filter_map(|end| self[end].reading.as_ref().err()?.login_hint.as_deref())
            .cloned()
            .chain(self.hints())
            .fold(self.summary(), Message::with_hint)
    }

    fn hints(&self) -> Vec<Message> {
        if self.is_one_cluster() {
            return vec![
                "list each site's own members, and give the clusters different values of \
                 --initial-cluster-token"
                    .into(),
            ];
        }
        if !self.topology.is_pair() {
            return self.hints_for_fixed_direction();
        }
        if let Some(primary) = self.unprotected() {
            let name = &self[primary.other()].name;
            let mut hints = vec![message![
                "once {name} runs and has no clients, run ",
                self.rejoin(primary.other())
            ]];
            if self.has_split_brain() {
                hints.push(message![
                    "until then, freeze it with ",
                    self.command_to("promote", primary)
                ]);
            }
            return hints;
        }
        if let Some(standby) = self.stranded() {
            let primary = &self[standby.other()].name;
            return vec![
                message!["once {primary} runs again, run ", self.rejoin(standby)],
                message![
                    "only if {primary} is permanently lost: restore it from an archive (runbook \
                     restore.md), or lose every write that it has accepted with ",
                    self.command_to("promote --accept-loss", standby)
                ],
            ];
        }
        match self.roles() {
            Roles::Moving(primary) => vec![
                "unless its command is still running, repeat that command".into(),
                message![
                    "or return to the primary with ",
                    self.command_to("switch --abort", primary.other())
                ],
            ],
            Roles::Undecided if self.is_unreachable() => {
                vec![
                    "if both sites are lost, restore one from a backup (runbook restore.md)".into(),
                ]
            }
            Roles::Undecided => {
                // A frozen site was replaced, so its data is the less likely choice.
                let is_frozen = |end: &End| self.state(*end).is_some_and(SiteState::is_frozen);
                let ends = End::BOTH.into_iter().sorted_by_key(is_frozen);
                ends.filter_map(|end| self.choice(end)).collect()
            }
            Roles::Protected(_) | Roles::Presumed(_) | Roles::Rejoining(_) | Roles::Replaced(_) => {
                Vec::new()
            }
        }
    }

    fn hints_for_fixed_direction(&self) -> Vec<Message> {
        if self.roles() != Roles::Undecided {
            return vec!["to make the old primary a standby, follow the runbook rejoin.md".into()];
        }
        let target = &self.target.name;
        let choose = Command::syncer("promote --as-is");
        vec![message!["only if {target} has the data to keep, choose it with ", choose]]
    }

    /// The way to make a site the primary while the roles are undecided.
    fn choice(&self, end: End) -> Option<Message> {
        let state = self.state(end)?;
        let other = self.contents(end.other());
        let command = match state.contents {
            Contents::Checkpoint if state.is_rejoining => {
                self.command_to("promote --force --accept-loss", end)
            }
            Contents::Checkpoint | Contents::Promoting => self.command_to("promote --force", end),
            Contents::Empty if other == Some(Contents::Empty) => {
                self.command_to("attach", end.other())
            }
            Contents::Empty => return None,
            _ if other == Some(Contents::Empty)
                && state.is_writable_candidate()
                && state.alarm_by.is_none() =>
            {
                // `rejoin` is for a pair whose clients have moved at least once.
                if state.contents == Contents::Data && state.chosen_at.is_none() {
                    self.command_to("attach", end.other())
                } else {
                    self.rejoin(end.other())
                }
            }
            Contents::Data | Contents::Promoted => self.command_to("promote --as-is", end),
        };
        let name = &self[end].name;
        let condition = match other {
            Some(_) => String::new(),
            None => format!("only if {} is permanently lost: ", self[end.other()].name),
        };
        Some(message!["{condition}to continue with the data of {name}, run ", command])
    }

    fn command_to(&self, words: &'static str, end: End) -> Command {
        Command::syncer(words).option("to", &self[end].name)
    }

    fn rejoin(&self, end: End) -> Command {
        Command::syncer("rejoin").arg(&self[end].name)
    }
}
