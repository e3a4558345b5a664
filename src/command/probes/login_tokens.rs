//! Decides whether clients that have logged in with a password would hang after a move.
//!
//! etcd's default token, the simple token, ends in the raft index of its login. A member waits for
//! that index before it rejects the token, and only then does the client log in again. A restore
//! resets the index, so a standby is as far below the primary as the primary was old at the seed.
//! A move closes a small gap with entries that have no effect.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::client::{ForeignToken, FromMember, MemberClients, MemberStatus};
use futures_util::future::BoxFuture;

/// The most entries that are written to raise the raft index in a failover: about five seconds.
pub const FAILOVER_ENTRIES_MAX: u64 = 50_000;
/// The same in a switchover, whose clients do not wait meanwhile.
pub const SWITCHOVER_ENTRIES_MAX: u64 = 500_000;
/// A move assumes that the primary has this many entries beyond its last known index.
pub const UNSEEN_ENTRIES: u32 = 5_000;

pub const CURE: &str = "restart the standby's members, one at a time, with --auth-token jwt, so \
                        that they reject old tokens at once (runbook failover-at-risk.md)";

/// Earlier members also check the token of a request to log in, which the Go client of 3.6 sends.
const FIRST_TO_ALLOW_NEW_LOGIN: Version = Version::new(3, 4, 28);

/// Why clients with passwords would hang after a move to a standby that has auth enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenRisk {
    /// A member has this version, which lets clients hang with any kind of token.
    OutdatedVersion(Version),
    /// The raft index is too low, and a member waits for the index in a token.
    LowIndex,
    /// The raft index is too low, and no member has shown its kind of token, as with auth disabled.
    LowIndexUnlessJwt,
}

impl TokenRisk {
    /// Queries the standby's members. `is_index_too_low` is true if a move would leave a gap.
    pub fn find(standby: &MemberClients, is_index_too_low: bool) -> BoxFuture<'_, Option<Self>> {
        Box::pin(async move {
            let statuses = standby.survey_statuses().await;
            let lowest = statuses.values().filter_map(MemberStatus::parsed_version).min();
            match Self::of_version(lowest) {
                None if is_index_too_low => Self::of_low_index(try_foreign_token(standby).await),
                found => found,
            }
        })
    }

    fn of_version(lowest: Option<Version>) -> Option<Self> {
        lowest.filter(|lowest| *lowest < FIRST_TO_ALLOW_NEW_LOGIN).map(Self::OutdatedVersion)
    }

    fn of_low_index(foreign_token: Option<ForeignToken>) -> Option<Self> {
        match foreign_token {
            Some(ForeignToken::Rejected) => None,
            Some(ForeignToken::Awaited) => Some(Self::LowIndex),
            Some(ForeignToken::Ignored) | None => Some(Self::LowIndexUnlessJwt),
        }
    }
}

/// True unless every member that responds rejects a token of the primary at once.
pub async fn may_await_tokens(standby: &MemberClients) -> bool {
    TokenRisk::of_low_index(try_foreign_token(standby).await).is_some()
}

/// The warning for [`TokenRisk::OutdatedVersion`].
pub fn version_warning(lowest: Version) -> Message {
    message![
        "current Go clients that log in with a password would hang after a failover or a \
         switchover, until they are restarted: etcd {lowest} refuses a new login while a client \
         has an old token",
        hint = "upgrade the standby to etcd {FIRST_TO_ALLOW_NEW_LOGIN} or later"
    ]
}

/// The worst that any member does with a token of the primary. `None` if no member responds.
fn try_foreign_token(standby: &MemberClients) -> BoxFuture<'_, Option<ForeignToken>> {
    let survey = standby.survey(|client| {
        Box::pin(async {
            Ok(FromMember {
                member: client.identify().await?.member,
                value: client.try_foreign_token().await?,
            })
        })
    });
    Box::pin(async { survey.await.values().copied().max() })
}

/// The warning for a standby with simple tokens. `None` if every move would close the gap.
pub fn gap_warning(standby: RaftIndex, primary: RaftIndex) -> Option<Message> {
    let entries = standby.distance_to(primary) + u64::from(UNSEEN_ENTRIES);
    let moves =
        if entries > SWITCHOVER_ENTRIES_MAX { "a failover or a switchover" } else { "a failover" };
    (entries > FAILOVER_ENTRIES_MAX).then(|| {
        message![
            "clients that log in with a password would hang after {moves}, until they are \
             restarted: the standby's raft index is far below that in their tokens",
            hint = CURE
        ]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_risk_follows_from_the_version_and_the_kind_of_token() {
        let outdated = Version::new(3, 4, 27);
        for (lowest, expected) in [
            (Some(outdated), Some(TokenRisk::OutdatedVersion(outdated))),
            (Some(Version::new(3, 4, 28)), None),
            (None, None),
        ] {
            assert_eq!(TokenRisk::of_version(lowest), expected, "{lowest:?}");
        }
        for (foreign_token, expected) in [
            (Some(ForeignToken::Rejected), None),
            (Some(ForeignToken::Awaited), Some(TokenRisk::LowIndex)),
            (Some(ForeignToken::Ignored), Some(TokenRisk::LowIndexUnlessJwt)),
            (None, Some(TokenRisk::LowIndexUnlessJwt)),
        ] {
            assert_eq!(TokenRisk::of_low_index(foreign_token), expected, "{foreign_token:?}");
        }
    }

    #[test]
    fn the_warning_names_the_moves_that_would_leave_the_gap_open() {
        for (standby, primary, expected) in [
            (1 << 40, 10, [false, false]),
            (10, 45_010, [false, false]),
            (10, 45_011, [true, false]),
            (10, 495_010, [true, false]),
            (10, 495_011, [true, true]),
            (10, 1 << 40, [true, true]),
        ] {
            let text = gap_warning(RaftIndex(standby), RaftIndex(primary)).unwrap_or_default();
            let named = ["failover", "switchover"].map(|word| text.cause().contains(word));
            assert_eq!(named, expected, "{standby} {primary}");
        }
    }
}
