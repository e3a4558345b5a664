//! Notes: objects whose names record what an instance has found out about the archive. Only a
//! summary has content. They lie in a directory that version 0.3.0 ignores. Pure.
//!
//! ```text
//! TIMELINE/link/pending
//! TIMELINE/link/unrelated
//! TIMELINE/link/(restored|same|promoted)_PREDECESSOR_TIME_(continues|diverges|forks)
//! TIMELINE/joins/OTHER
//! TIMELINE/verdict/CHECKSUM_(damaged_TAG|undecidable|matches|differs|confirmed|from_MEMBER)
//! TIMELINE/verdict/CHECKSUM_(contradicted|unconfirmed|rotated|distrusted_MEMBER|cleared_MEMBER)
//! TIMELINE/retention/SECONDS_DAILY_WEEKLY_MONTHLY
//! TIMELINE/summary/NUMBER_CHECKSUM
//! ```

use std::fmt;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::long_term::Keep;
use super::object::{ObjectId, Tag, Timeline, hexadecimal};
use super::policy::Policy;

/// Displayed as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Note {
    Link {
        timeline: Timeline,
        origin: Origin,
    },
    /// Both timelines record one history of one cluster, so a revision means the same state in
    /// both. They may overlap. `lesser` sorts before `timeline`, so these notes form no cycle.
    Join {
        timeline: Timeline,
        lesser: Timeline,
    },
    Verdict {
        object: ObjectId,
        verdict: Verdict,
    },
    /// An instance has applied this policy to the timeline and its predecessors.
    Retention {
        timeline: Timeline,
        policy: Policy,
    },
    Summary {
        timeline: Timeline,
        name: SummaryName,
    },
}

/// Of a timeline's summaries, the greatest applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SummaryName {
    number: u64,
    checksum: u64,
}

impl SummaryName {
    pub(super) fn is_of(self, content: &[u8]) -> bool {
        self.checksum == xxh3_64(content)
    }

    pub(super) fn successor(self, content: &[u8]) -> Self {
        Self { number: self.number.saturating_add(1), checksum: xxh3_64(content) }
    }
}

/// Where a timeline comes from. Of several notes, the greatest applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumTryAs)]
pub enum Origin {
    /// Stored before the first base, to distinguish the timeline from those of version 0.3.0.
    Pending,
    /// No other timeline was shown to precede this one.
    Unrelated,
    Follows(Link),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub relation: Relation,
    pub predecessor: Timeline,
    /// A later segment of the predecessor shows that both clusters kept running.
    pub time: Timestamp,
    pub course: Course,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum Course {
    /// The successor shares all of the predecessor's revisions.
    Continues,
    Diverges,
    /// The predecessor's instance has seen the link while its primary was still running, or the
    /// successor is a primary that has returned without its data.
    Forks,
}

/// The evidence for a link, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum Relation {
    /// The cluster has the predecessor's keys. It may also be a copy for a test.
    Restored,
    /// The cluster has, or has removed, the predecessor's learner. A fork may have only its ID.
    #[strum(serialize = "same")]
    SameCluster,
    /// The cluster's promotion record identifies the predecessor.
    Promoted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumTryAs)]
pub enum Verdict {
    /// Applies while the object has this tag, so it ends if an intact copy replaces the object.
    Damaged(Tag),
    /// The segment has an entry whose effect is unknown.
    Undecidable,
    /// The base equals the previous agreed base with its log.
    Matches,
    Differs,
    /// The base differs, but agrees with the base of another member.
    Confirmed,
    /// Two members have contradicted the original of this long-term base. The verdicts that show
    /// that expire with the originals.
    Contradicted,
    /// No log led to the base from another member's base, so such a member must confirm it.
    Unconfirmed,
    /// The previous base is from another member, so a comparison with the log confirms this one.
    Rotated,
    /// The base has shown that its member's data differs. This verdict outlasts the base.
    Distrusted(MemberId),
    /// Ends the verdict `Distrusted` about the same base, even in a store that refuses deletions.
    Cleared(MemberId),
    /// The member that has sent the base.
    TakenFrom(MemberId),
}

impl Note {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let fields: Vec<&str> = name.split(['/', '_']).collect();
        let (timeline, fields) = fields.split_first()?;
        let timeline = Timeline::parse(timeline).ok()?;
        let note = match fields {
            ["link", origin @ ..] => Self::Link { timeline, origin: Origin::parse(origin)? },
            ["joins", other] => Self::Join {
                timeline,
                lesser: Timeline::parse(other).ok().filter(|other| *other < timeline)?,
            },
            ["verdict", checksum, verdict @ ..] => Self::Verdict {
                object: ObjectId { timeline, checksum: hexadecimal(checksum)? },
                verdict: Verdict::parse(verdict)?,
            },
            ["retention", seconds, daily, weekly, monthly] => Self::Retention {
                timeline,
                policy: Policy {
                    period: Duration::from_secs(seconds.parse().ok()?),
                    keep: Keep {
                        daily: daily.parse().ok()?,
                        weekly: weekly.parse().ok()?,
                        monthly: monthly.parse().ok()?,
                    },
                },
            },
            ["summary", number, checksum] => Self::Summary {
                timeline,
                name: SummaryName {
                    number: number.parse().ok()?,
                    checksum: hexadecimal(checksum)?,
                },
            },
            _ => return None,
        };
        (note.to_string() == name).then_some(note)
    }
}

impl Origin {
    fn parse(fields: &[&str]) -> Option<Self> {
        match fields {
            ["pending"] => Some(Self::Pending),
            ["unrelated"] => Some(Self::Unrelated),
            [relation, predecessor, time, course] => Some(Self::Follows(Link {
                relation: relation.parse().ok()?,
                predecessor: Timeline::parse(predecessor).ok()?,
                time: Timestamp(time.parse().ok()?),
                course: course.parse().ok()?,
            })),
            _ => None,
        }
    }
}

impl Verdict {
    fn parse(fields: &[&str]) -> Option<Self> {
        match fields {
            ["damaged", tag] => Some(Self::Damaged(Tag(hexadecimal(tag)?))),
            ["undecidable"] => Some(Self::Undecidable),
            ["matches"] => Some(Self::Matches),
            ["differs"] => Some(Self::Differs),
            ["confirmed"] => Some(Self::Confirmed),
            ["contradicted"] => Some(Self::Contradicted),
            ["rotated"] => Some(Self::Rotated),
            ["unconfirmed"] => Some(Self::Unconfirmed),
            ["distrusted", member] => Some(Self::Distrusted(MemberId(hexadecimal(member)?))),
            ["cleared", member] => Some(Self::Cleared(MemberId(hexadecimal(member)?))),
            ["from", member] => Some(Self::TakenFrom(MemberId(hexadecimal(member)?))),
            _ => None,
        }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Link { timeline, origin } => write!(f, "{timeline}/link/{origin}"),
            Self::Join { timeline, lesser } => write!(f, "{timeline}/joins/{lesser}"),
            Self::Verdict { object, verdict } => {
                let ObjectId { timeline, checksum } = object;
                write!(f, "{timeline}/verdict/{checksum:016x}_{verdict}")
            }
            Self::Retention { timeline, policy } => {
                let seconds = policy.period.as_secs();
                let Keep { daily, weekly, monthly } = policy.keep;
                write!(f, "{timeline}/retention/{seconds}_{daily}_{weekly}_{monthly}")
            }
            Self::Summary { timeline, name } => {
                let SummaryName { number, checksum } = name;
                write!(f, "{timeline}/summary/{number}_{checksum:016x}")
            }
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pending => f.write_str("pending"),
            Self::Unrelated => f.write_str("unrelated"),
            Self::Follows(Link { relation, predecessor, time, course }) => {
                write!(f, "{relation}_{predecessor}_{}_{course}", time.0)
            }
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged(tag) => write!(f, "damaged_{:016x}", tag.0),
            Self::Undecidable => f.write_str("undecidable"),
            Self::Matches => f.write_str("matches"),
            Self::Differs => f.write_str("differs"),
            Self::Confirmed => f.write_str("confirmed"),
            Self::Contradicted => f.write_str("contradicted"),
            Self::Rotated => f.write_str("rotated"),
            Self::Unconfirmed => f.write_str("unconfirmed"),
            Self::Distrusted(member) => write!(f, "distrusted_{:016x}", member.0),
            Self::Cleared(member) => write!(f, "cleared_{:016x}", member.0),
            Self::TakenFrom(member) => write!(f, "from_{:016x}", member.0),
        }
    }
}
