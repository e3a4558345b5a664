//! One turn of a learner: its peer port opens and closes with the lock.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::net::TcpSocket;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::peer_listener::Door;
use super::{App, join, voter_removal};
use crate::config::Peers;
use crate::daemon::listen_error;
use crate::daemon::process::{Over, Process, finish};
use crate::daemon::shutdown::is_writing;
use crate::exit::{Exit, Fatal};
use crate::peer::Inbound;
use crate::replica::lock::{Lock, Lost, Shortcut};
use crate::standby::Etcd;
use crate::status::Phase;

/// Time between two looks at whether the primary is reached.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time between two questions of a replica that waits, whether the primary would know it.
const ASK_EVERY: Duration = Duration::from_secs(30);
/// How long another process may have the port that was ours.
const PORT_PATIENCE: Duration = Duration::from_secs(10);

/// A process whose source is the raft log.
pub(in crate::daemon) struct Learning<'a> {
    pub(in crate::daemon) process: &'a Process,
    pub(in crate::daemon) peers: &'a Peers,
}

impl Learning<'_> {
    pub(in crate::daemon) async fn turn(&self, is_first: bool) -> Result<Over, Fatal> {
        let address = self.peers.listen;
        let unusable = |error| listen_error("--listen-peer-url", address, &error);
        // The address is ours and closed: members go on to the URL of the replica with the lock.
        let socket = self.bind(address, is_first).await.map_err(unusable)?;
        let (mut door, inbox) = Door::new(&self.process.config, self.peers, socket);
        let transport = door.transport.clone();
        let withdrawing = Box::pin(voter_removal::withdraw(
            &self.process.config,
            &self.process.board,
            &transport,
        ));
        let over = tokio::select! {
            over = Box::pin(self.pass(&mut door, inbox, is_first)) => over,
            never = withdrawing => match never {},
        };
        let is_removed = match &over {
            Ok(Over::Process(exit)) => *exit == Exit::Removed,
            Ok(Over::Lost | Over::CutOff) => false,
            Err(fatal) => fatal.exit == Exit::Removed,
        };
        if is_removed {
            voter_removal::settle(&self.process.config, &transport).await;
        }
        door.close().await;
        over
    }

    /// Waits for the lock, and writes the stream.
    async fn pass(
        &self,
        door: &mut Door,
        inbox: mpsc::Receiver<Inbound>,
        is_first: bool,
    ) -> Result<Over, Fatal> {
        let beside = Box::pin(async {
            tokio::select! {
                never = Box::pin(self.look_for_us()) => match never {},
                () = Box::pin(self.stand_in(door)) => {}
            }
        });
        let locking = self.process.lock(is_first, Shortcut::PeerPorts, beside);
        let mut lock = match Box::pin(locking).await {
            Ok(Ok(lock)) => lock,
            Ok(Err(over)) => return Ok(over),
            Err(fatal) => {
                return Err(Box::pin(join::unless_primary(
                    &self.process.config,
                    self.peers,
                    fatal,
                ))
                .await);
            }
        };
        match door.open(self.peers) {
            Ok(()) => self.write(&mut lock, door, inbox).await,
            Err(error) => {
                lock.release().await;
                if !is_first && error.kind() == ErrorKind::AddrInUse {
                    return Ok(Over::Lost);
                }
                let address = self.peers.listen;
                Err(listen_error("--listen-peer-url", address, &error))
            }
        }
    }

    /// The port is closed between two turns, and `attach` may look at it just then.
    async fn bind(&self, address: SocketAddr, is_first: bool) -> std::io::Result<TcpSocket> {
        let began = Instant::now();
        loop {
            match bound(address) {
                Err(error)
                    if error.kind() == ErrorKind::AddrInUse
                        && !is_first
                        && began.elapsed() < PORT_PATIENCE =>
                {
                    sleep(PORT_PATIENCE / 50).await;
                }
                done => return done,
            }
        }
    }

    /// Opens the port while the standby does not say who has the lock, and for a primary that
    /// counts us as a voter; ends if another replica has the lock.
    async fn stand_in(&self, door: &mut Door) {
        let transport = door.transport.clone();
        let (mut phase, mut is_voter) =
            (self.process.board.phase.subscribe(), transport.is_voter());
        let is_held = |phase: &Phase| matches!(phase, Phase::Waiting(_));
        let is_unknown = |phase: &Phase| matches!(phase, Phase::Contacting(_));
        let standing_in = async {
            // The board and the transport are ours, so all of these end with a value.
            tokio::select! {
                waits = phase.wait_for(is_unknown) => drop(waits),
                voter = is_voter.wait_for(|is_voter| *is_voter) => drop(voter),
            }
            if is_held(&self.process.board.phase.borrow()) {
                return std::future::pending().await;
            }
            if let Err(error) = door.open(self.peers) {
                tracing::warn!(%error, "cannot open the peer port before the lock is ours");
                return std::future::pending().await;
            }
            drop(phase.wait_for(is_held).await);
        };
        tokio::select! {
            never = Box::pin(join::introduce(self.peers, &transport)) => match never {},
            () = standing_in => {}
        }
    }

    /// Finds out, while another replica writes, whether this one could: the learner may lack its
    /// URL.
    async fn look_for_us(&self) -> Infallible {
        let mut phase = self.process.board.phase.subscribe();
        loop {
            let waits = phase.wait_for(|phase| matches!(phase, Phase::Waiting(_)));
            // The board is ours, so this ends with a phase.
            drop(waits.await);
            let barred = join::why_barred(&self.process.config, self.peers).await;
            if let Some(why) = &barred
                && self.process.board.barred.borrow().is_none()
            {
                tracing::warn!("this replica could not take over: {why}");
            }
            self.process.board.barred.send_replace(barred);
            sleep(ASK_EVERY).await;
        }
    }

    /// Runs the stream as long as we have the lock, and gives it away if it is still ours.
    async fn write(
        &self,
        lock: &mut Lock<Etcd>,
        door: &Door,
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<Over, Fatal> {
        let turn = self.process.begin(lock);
        let (stop, quit) = (turn.stop.clone(), turn.quit.clone());
        let app = App {
            turn,
            peers: self.peers.clone(),
            transport: door.transport.clone(),
        };
        let is_voter = door.transport.is_voter();
        let mut living = Box::pin(self.process.live(quit, Box::pin(app.live(inbox))));
        let (ended, over) = tokio::select! {
            ended = &mut living => (ended, None),
            lost = self.keep(lock) => {
                tracing::warn!("the lock is lost: {lost}");
                if *is_voter.borrow() {
                    // It needs no lock to acknowledge.
                    door.transport.set_muted(true);
                } else {
                    // Another replica may be a member of the primary in our name already.
                    door.shut();
                }
                stop.cancel();
                (living.await, Some(Over::Lost))
            }
            () = self.cut_off() => {
                stop.cancel();
                (living.await, Some(Over::CutOff))
            }
        };
        // Before the port is closed: a replica that sees that takes the lock, and this would end
        // it.
        let over = finish(lock, ended, over).await;
        if matches!(over, Ok(Over::Lost | Over::CutOff)) && *is_voter.borrow() {
            let (config, board) = (&self.process.config, &self.process.board);
            let staying = voter_removal::stay(config, board, &door.transport, &self.process.stop);
            return Box::pin(staying).await.map(Over::Process);
        }
        over
    }

    /// Renews the lock until another replica may have it. The only one goes on without it, with the
    /// entries that it holds: a lost primary may not have them any more, and each write is guarded.
    async fn keep(&self, lock: &mut Lock<Etcd>) -> Lost {
        loop {
            let lost = lock.keep().await;
            if !self.is_alone() {
                return lost;
            }
            tracing::warn!(
                "{lost}: the lock is lost. No other replica can have it, so the stream goes on"
            );
            lock.regain().await;
            tracing::info!("the lock is ours again");
        }
    }

    /// Waits until the primary has been out of reach for so long that another replica should try.
    async fn cut_off(&self) {
        let mut reached = Instant::now();
        while reached.elapsed() < self.process.config.lock_ttl * 2 {
            sleep(LOOK_EVERY).await;
            // A backlog would end with the turn, and a lost primary cannot send it again.
            if self.reaches_primary() || is_writing(&self.process.board) {
                reached = Instant::now();
            }
        }
    }

    /// Whether the primary is within reach, or not needed now.
    fn reaches_primary(&self) -> bool {
        match *self.process.board.phase.borrow() {
            Phase::Joining(_) => false,
            // Alone we lose nothing by waiting here.
            Phase::Streaming | Phase::Installing(Some(_)) => self.is_alone() || self.hears_leader(),
            // A snapshot that is being installed is here.
            Phase::Installing(None)
            | Phase::Waiting(_)
            | Phase::Contacting(_)
            | Phase::Halted(_)
            | Phase::Promoting
            | Phase::Promoted => true,
        }
    }

    fn hears_leader(&self) -> bool {
        let last = self.process.board.learner.borrow().last_heard;
        last.is_some_and(|last| last.elapsed() < LOOK_EVERY * 2)
    }

    /// Whether the learner has no URL but ours.
    fn is_alone(&self) -> bool {
        self.process
            .board
            .joined
            .borrow()
            .as_ref()
            .is_some_and(|joined| {
                let members = joined.transport.members();
                let us = members.iter().find(|member| member.id == joined.member);
                us.is_some_and(|us| us.peer_urls.len() == 1)
            })
    }
}

/// A socket that has the address and refuses connections.
fn bound(address: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clap::{Args as _, Command, FromArgMatches as _};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::config::RunArgs;
    use crate::daemon::data_dir::DataDir;
    use crate::replica::Metrics;
    use crate::status::Board;

    fn process() -> Process {
        let args = [
            "run",
            "--primary-peer-urls=http://10.0.0.1:2380",
            "--listen-peer-url=http://0.0.0.0:2390",
            "--advertise-peer-url=http://10.0.0.9:2390",
            "--standby-endpoints=10.1.0.1:2379",
        ];
        let matches = RunArgs::augment_args(Command::new("run")).get_matches_from(args);
        let args = RunArgs::from_arg_matches(&matches).unwrap();
        Process {
            config: args.check().unwrap(),
            board: Arc::new(Board::new("test", String::new(), Vec::new())),
            metrics: Metrics::register(&prometheus::Registry::new()).unwrap(),
            stop: CancellationToken::new(),
            folder: DataDir::lock(tempfile::tempdir().unwrap().path()).unwrap(),
        }
    }

    /// Another replica may hear the leader that this one does not.
    #[tokio::test]
    async fn whoever_needs_the_primary_must_hear_its_leader() {
        let process = &process();
        let peers = process.config.source.peers().unwrap();
        let learning = Learning { process, peers };
        for (phase, without, with) in [
            (Phase::Joining("x".into()), false, false),
            (Phase::Streaming, false, true),
            (Phase::Installing(Some("x".into())), false, true),
            (Phase::Installing(None), true, true),
            (Phase::Contacting("x".into()), true, true),
        ] {
            process.board.phase.send_replace(phase.clone());
            for (last_heard, reaches) in [(None, without), (Some(Instant::now()), with)] {
                let learner = &process.board.learner;
                learner.send_modify(|view| view.last_heard = last_heard);
                assert_eq!(learning.reaches_primary(), reaches, "{phase:?}");
            }
        }
    }
}
