//! A process of etcd-syncer: an instance or a command.

use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::scenario::Verb;
use crate::world::World;

/// Who runs a process. A cut can separate one of these from a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Instance,
    Operator,
    SecondOperator,
}

#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) world: Arc<World>,
    pub(crate) id: usize,
    pub(crate) role: Role,
    /// `None` for an instance.
    pub(crate) verb: Option<Verb>,
    pub(crate) started: Instant,
    /// When the process started.
    pub(crate) primary_revision: i64,
    /// Once this is cancelled, nothing that the process sends arrives.
    pub(crate) killed: CancellationToken,
    notes: Arc<Mutex<Notes>>,
}

/// What a command has done and seen so far.
#[derive(Default)]
pub(crate) struct Notes {
    /// False until the operator has confirmed the command.
    pub(crate) is_confirmed: bool,
    /// The ids of the finished steps.
    pub(crate) steps: Vec<&'static str>,
    /// True if one of its calls has made the primary writable.
    pub(crate) has_unfrozen: bool,
    /// True if the network has lost one of its calls to the primary.
    pub(crate) has_missed_primary: bool,
    /// When a failover first queried a writable primary, which it also does in the background.
    pub(crate) saw_writes_at: Option<Instant>,
    /// When it last did something that the opening waits for, while the primary was writable.
    pub(crate) could_notice_writes_at: Option<Instant>,
}

/// What the world needs to kill a process.
pub(crate) struct Handle {
    pub(crate) role: Role,
    pub(crate) killed: CancellationToken,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.verb {
            Some(verb) => verb.fmt(f),
            None => self.role.fmt(f),
        }
    }
}

impl Process {
    pub(crate) fn start(world: &Arc<World>, role: Role, verb: Option<Verb>) -> Self {
        let mut state = world.state();
        let process = Self {
            world: Arc::clone(world),
            id: state.processes.len(),
            role,
            verb,
            started: Instant::now(),
            primary_revision: world.primary().store.revision,
            killed: CancellationToken::new(),
            notes: Arc::default(),
        };
        let killed = process.killed.clone();
        state.processes.push(Handle { role, killed });
        process
    }

    pub(crate) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.try_lock().unwrap()
    }

    pub(crate) fn is_failback(&self) -> bool {
        matches!(self.verb, Some(Verb::Failback { .. }))
    }

    /// Runs the process. Returns `None` if it is killed. Its other tasks fall silent afterwards.
    pub(crate) async fn run<T>(&self, main: impl Future<Output = T>) -> Option<T> {
        let ended = tokio::select! {
            biased;
            () = self.killed.cancelled() => None,
            ended = main => Some(ended),
        };
        self.killed.cancel();
        ended
    }
}
