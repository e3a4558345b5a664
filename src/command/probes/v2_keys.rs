//! Finds out whether clients use the primary's v2 API, whose keys are not replicated, and words the
//! finding for the safety checks, `check`, the status and a move.

use std::time::Duration;

use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::peer::v2_listing::V2Listing;
use futures_util::future::join_all;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Queries all endpoints, because each member has its own `--enable-v2`. `None` if none responds.
pub async fn list(session: &AuthSession, endpoints: &[String]) -> Option<V2Listing> {
    // A network that replaces TCP leads to no v2 API.
    if session.network().is_some() {
        return Some(V2Listing::Disabled);
    }
    let requests = endpoints.iter().map(|endpoint| async move {
        let listing = V2Listing::fetch(session.tls(), endpoint, TIMEOUT).await;
        let log = |error: &_| tracing::debug!(endpoint, %error, "cannot list the v2 keys");
        listing.inspect_err(log).ok()
    });
    join_all(requests).await.into_iter().flatten().max()
}

/// The warning for a command that has no other evidence than the listing.
pub async fn find(session: &AuthSession, endpoints: &[String]) -> Option<Message> {
    warning(list(session, endpoints).await.as_ref(), false)
}

/// `were_seen` is earlier evidence of such keys. Only a listing of the v2 API outweighs it.
pub fn warning(listing: Option<&V2Listing>, were_seen: bool) -> Option<Message> {
    let evidence = match listing {
        Some(V2Listing::Keys { first }) => format!("has keys, such as {}", first.in_quotes()),
        Some(V2Listing::Unreadable) => "is in use, but its keys cannot be listed".to_owned(),
        Some(V2Listing::Disabled) | None if were_seen => {
            "has had keys since the instance started".to_owned()
        }
        Some(V2Listing::Disabled | V2Listing::Empty) | None => return None,
    };
    let text = message![
        "V2 KEYS ARE NOT REPLICATED, and a move does not stop writes to them: the primary's v2 API \
         {evidence}",
        hint = "move their clients to the v3 API (in Patroni, from `etcd` to `etcd3`), and then \
                delete the v2 keys and directories"
    ];
    Some(text.with_id("v2-keys"))
}
