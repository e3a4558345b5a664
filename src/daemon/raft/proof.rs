//! Keeps checking on the primary's client URLs that the standby has not diverged from it. IO.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::App;
use crate::client::Members;
use crate::etcd::ids::ClusterId;
use crate::exit::{Exit, Halt};
use crate::replica::Proof;
use crate::status::Board;

const PERIOD: Duration = Duration::from_secs(1);
/// A round takes longer only if this process was suspended, and then its readings are old.
const ROUND_MAX: Duration = Duration::from_secs(4);

/// Until dropped.
pub(super) async fn watch(members: Members, primary: ClusterId, board: Arc<Board>) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut history = board.replica.history.subscribe();
    let mut phase = board.phase.subscribe();
    let mut proof = Proof::default();
    loop {
        ticks.tick().await;
        let held = history.borrow().last();
        let asked = Instant::now();
        let readings = members.read(primary).await;
        if let Some(head) = readings.iter().map(|one| one.second.revision).max() {
            board.replica.head.send_replace(head);
        }
        let committed = readings.iter().map(|reading| reading.second.committed);
        if let Some(committed) = committed.max() {
            // Entries that the standby lacks by then are compared in a later round.
            let follows = history.wait_for(|history| history.last() >= committed);
            let _late = tokio::time::timeout(PERIOD, follows).await;
        }
        if phase.has_changed().unwrap_or_default() {
            phase.mark_unchanged();
            // A proof for the previous state does not hold for the one that a snapshot installed.
            proof = Proof::default();
        }
        if asked.elapsed() <= ROUND_MAX {
            let followed = board.replica.history.borrow();
            proof.note(Instant::now(), (&*followed, held), &readings);
        }
        board.proof.send_replace(Some(proof.clone()));
    }
}

impl App {
    /// Waits until it is known that the standby differs from the primary.
    pub(super) async fn differs(&self) -> Halt {
        let mut proof = self.turn.board.proof.subscribe();
        let known = |proof: &Option<Proof>| {
            let difference = proof.as_ref().and_then(Proof::difference);
            difference.map(|difference| Halt::new(Exit::Halted, difference))
        };
        let found = proof.wait_for(|proof| known(proof).is_some()).await;
        let halt = found.ok().and_then(|proof| known(&proof));
        match halt {
            Some(halt) => halt,
            None => std::future::pending().await,
        }
    }
}
