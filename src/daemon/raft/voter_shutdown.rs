//! A process that is told to end stays while the primary takes no writes without it. IO.
//!
//! It was made a voter, and the other voters that answer are one short of a majority. Once
//! it is gone they cannot even remove it, and it never votes: a primary of one member stays without
//! a leader then, also when this process is back.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::voter_quorum::completes;
use crate::status::{Board, Joined};
use crate::text::{Command, Side};

const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Returns once this process may end.
pub async fn until_spared(board: Arc<Board>) {
    let mut is_said = false;
    loop {
        let joined = board.joined.borrow().clone();
        let Some(joined) = joined.filter(is_needed) else {
            return;
        };
        if !is_said {
            let remove = Command::etcdctl(Side::Primary, "member remove").arg(joined.member);
            let remove = board.connections.complete(&remove);
            tracing::error!(
                "the primary counts this process as a voter and takes no writes without it, so it \
                 does not end yet: {remove}, and it ends by itself. Told once more it ends at once, \
                 and the primary stands still"
            );
            is_said = true;
        }
        sleep(LOOK_EVERY).await;
    }
}

fn is_needed(joined: &Joined) -> bool {
    let transport = &joined.transport;
    let is_voter = *transport.is_voter().borrow() && transport.removed_by().borrow().is_none();
    is_voter && completes(joined.member, &transport.members(), &transport.answering())
}
