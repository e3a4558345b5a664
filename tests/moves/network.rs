//! The simulated network between etcd-syncer's processes and the two clusters. It delays every
//! message, and injects the scenario's faults at their calls.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer::config::ClusterConfig;
use etcd_syncer::etcd::grpc_channel::{GrpcService, Network};
use etcd_syncer::text::Side;
use fastrand::Rng;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::fake_etcd::grpc::{self, Call, Reply, Route};
use crate::scenario::{Fault, Trigger};
use crate::world::World;

pub(crate) const PRIMARY_URL: &str = "http://primary:2379";
pub(crate) const STANDBY_URL: &str = "http://standby:2379";
/// Longer than the timeout of a request to either cluster.
const LATE_BY: Duration = Duration::from_secs(6);
const FULL_FOR: Duration = Duration::from_secs(25);

/// Where a process runs. A cut can separate one of these from a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Instance,
    Operator,
    SecondOperator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Read,
    Write,
    /// A request that the step has already sent three times, as when it polls.
    Repeated,
}

pub(crate) struct Cut {
    pub(crate) side: Side,
    /// `None` for all processes.
    role: Option<Role>,
    pub(crate) until: Instant,
}

impl Cut {
    pub(crate) fn hides_primary_from_instances(&self) -> bool {
        self.side == Side::Primary && self.role.is_none_or(|role| role == Role::Instance)
    }
}

/// The network as one process sees it.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) world: Arc<World>,
    role: Role,
    /// Once this is cancelled, nothing that the process sends arrives.
    pub(crate) killed: CancellationToken,
}

pub(crate) struct Link {
    process: Process,
    side: Side,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.role.fmt(f)
    }
}

impl Process {
    pub(crate) fn start(world: &Arc<World>, role: Role) -> Self {
        let killed = CancellationToken::new();
        world.state().processes.push((role, killed.clone()));
        Self {
            world: Arc::clone(world),
            role,
            killed,
        }
    }

    /// Makes all clients of this configuration use the simulated network.
    pub(crate) fn connect_through(&self, config: &mut ClusterConfig) {
        config.session = config.session.clone().with_network(Arc::new(self.clone()));
    }

    pub(crate) fn link(&self, side: Side) -> Link {
        let process = self.clone();
        Link { process, side }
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

impl Network for Process {
    fn connect(&self, endpoint: &str) -> GrpcService {
        let side = match endpoint {
            PRIMARY_URL if !self.world.state().is_redirected => Side::Primary,
            PRIMARY_URL | STANDBY_URL => Side::Standby,
            other => panic!("no cluster is at {other}"),
        };
        grpc::service(self.world.cluster(side).clone(), Arc::new(self.link(side)))
    }
}

impl Link {
    /// Independent of earlier messages, whose order within a millisecond `select!` chooses at
    /// random.
    async fn delay(&self) {
        let (world, role) = (&self.process.world, self.process.role);
        let (mut hasher, longest) = (DefaultHasher::new(), world.scenario.delay);
        let now = world.started.elapsed();
        (world.scenario.seed, now, role as u8, self.side as u8).hash(&mut hasher);
        let delay = Rng::with_seed(hasher.finish()).u64(longest / 2..=longest);
        sleep(Duration::from_millis(delay)).await;
    }

    fn is_cut(&self) -> bool {
        let (state, role) = (self.process.world.state(), self.process.role);
        let mut cuts = state.cuts.iter().filter(|cut| cut.side == self.side);
        cuts.any(|cut| cut.role.is_none_or(|it| it == role) && cut.until > Instant::now())
    }

    /// Counts a call, and returns the fault that it triggers.
    fn fault(&self, call: &Call) -> Option<Fault> {
        let world = &self.process.world;
        let mut state = world.state();
        if !state.is_counting {
            return None;
        }
        let trigger = if self.process.role == Role::Instance {
            state.instance_calls += 1;
            Trigger::Instance(state.instance_calls - 1)
        } else {
            let request = (state.last_step, call.method.clone(), call.request.clone());
            let count = state.sent.entry(request).or_default();
            *count += 1;
            let kind = match call.can_change() {
                _ if *count > 3 => CallKind::Repeated,
                true => CallKind::Write,
                false => CallKind::Read,
            };
            state.command_calls.push(kind);
            Trigger::Command(state.command_calls.len() - 1)
        };
        let mut faults = world.scenario.faults.iter();
        let (_, fault) = faults.find(|(at, _)| *at == trigger)?;
        state.faults += 1;
        Some(*fault)
    }

    /// Starts a fault that affects more than the call.
    fn inject(&self, fault: Fault) {
        let world = Arc::clone(&self.process.world);
        match fault {
            Fault::LoseRequest
            | Fault::LoseResponse
            | Fault::DeliverLate
            | Fault::CutOffAfterwards
            | Fault::Kill => {}
            Fault::CutOff {
                is_for_all,
                seconds,
            } => {
                let time = Duration::from_secs(seconds);
                world.state().cuts.push(Cut {
                    side: self.side,
                    role: (!is_for_all).then_some(self.process.role),
                    until: Instant::now() + time,
                });
                world.heal_after(time);
            }
            Fault::KillInstances => {
                let state = world.state();
                let instances = state.processes.iter().filter(|it| it.0 == Role::Instance);
                instances.for_each(|(_, killed)| killed.cancel());
            }
            Fault::RestartPrimary => {
                let mut primary = world.primary.lock();
                if primary.is_running {
                    primary.start();
                }
            }
            Fault::FillStandby => {
                world.heal_after(FULL_FOR);
                let set = move |action| world.standby.lock().alarm(action, 1, AlarmType::Nospace);
                set(AlarmAction::Activate);
                tokio::spawn(async move {
                    sleep(FULL_FOR).await;
                    set(AlarmAction::Deactivate);
                });
            }
            Fault::Run(verb) => world.second_operator.send(verb).unwrap(),
        }
    }
}

#[async_trait]
impl Route for Link {
    async fn carry(&self, call: Call) -> Reply {
        self.delay().await;
        let Process {
            world,
            role,
            killed,
        } = &self.process;
        if killed.is_cancelled() {
            // A failure would make the tasks that are left retry for ever.
            return None;
        }
        if call.method == "Snapshot" && *role == Role::Instance {
            tracing::info!("the instance needs a snapshot");
            world.state().needs_snapshot = true;
            killed.cancel();
            return None;
        }
        let fault = self.fault(&call);
        if let Some(fault) = fault {
            let (method, side) = (&call.method, self.side);
            tracing::warn!("FAULT {fault:?} at {method} from {role:?} to {side:?}");
            world.heal_after(LATE_BY);
            self.inject(fault);
        }
        if fault == Some(Fault::LoseRequest) || self.is_cut() {
            return None;
        }
        if fault == Some(Fault::DeliverLate) {
            tokio::spawn(async move {
                sleep(LATE_BY).await;
                tracing::info!("the late {} arrives", call.method);
                call.apply()
            });
            return None;
        }
        let reply = call.apply();
        if fault == Some(Fault::CutOffAfterwards) {
            self.inject(Fault::LONG_CUT);
            return None;
        }
        if fault == Some(Fault::Kill) {
            killed.cancel();
        }
        self.delay().await;
        reply.filter(|_| fault != Some(Fault::LoseResponse) && !killed.is_cancelled())
    }

    /// A stream survives a cut, as a TCP connection does.
    async fn carry_event(&self) {
        self.delay().await;
        while self.is_cut() {
            sleep(Duration::from_secs(1)).await;
        }
        if self.process.killed.is_cancelled() {
            std::future::pending::<()>().await;
        }
    }
}
