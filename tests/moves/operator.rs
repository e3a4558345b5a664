//! The operators: the first follows the printed advice until a move has ended, and the second
//! interferes.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use futures_util::stream::{self, StreamExt as _};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;

use crate::commands::{self, Outcome};
use crate::process::Role;
use crate::scenario::{Situation, Verb};
use crate::world::World;
use crate::{clients, faults};

/// How many commands the advice may take, once no fault is in effect.
const ATTEMPTS_MAX: usize = 6;
/// Longer than the shortest TTL.
const READS_ERROR_FOR: Duration = Duration::from_secs(3);

struct Operator<'a> {
    world: &'a World,
    /// The command that the situation calls for.
    goal: Verb,
}

/// Runs a command, and then whatever the last command advised.
pub(crate) async fn follow_advice(world: &Arc<World>, goal: Verb) {
    let mut operator = Operator { world, goal };
    let mut verb = goal;
    let mut attempts = 0;
    while attempts < ATTEMPTS_MAX {
        world.until_booted().await;
        attempts += usize::from(world.is_healed());
        let outcome = commands::run(world, Role::Operator, verb).await;
        match operator.next(verb, &outcome) {
            Some(next) => verb = next,
            None => return,
        }
        sleep(READS_ERROR_FOR).await;
    }
    require!(world, false, "the advice after {goal:?} leads to no end");
}

impl Operator<'_> {
    fn next(&mut self, last: Verb, outcome: &Outcome) -> Option<Verb> {
        let is_lost = !self.world.primary().is_running;
        let is_planned = matches!(self.goal, Verb::Switch | Verb::Abort);
        let choices = match outcome {
            Outcome::Moved(_) | Outcome::Rejoined(_) => return None,
            _ if self.goal == Verb::FAILBACK => return Some(self.next_failback(last, outcome)),
            _ if is_lost && is_planned => {
                self.goal = Situation::FAILOVER.command();
                vec![self.goal]
            }
            Outcome::Aborted if is_planned || self.is_failover_needless() => return None,
            Outcome::Aborted => vec![self.goal],
            // As the runbooks say.
            Outcome::Killed => vec![Verb::Abort, last],
            Outcome::Failed(_) if self.is_failover_needless() => {
                if self.world.scenario.prefers_abort && !self.world.is_any_open() {
                    return Some(Verb::Abort);
                }
                faults::lose_primary(self.world);
                vec![self.goal]
            }
            Outcome::Failed(error) => self.advice(error, last),
        };
        // Always the first or always the last, so that each choice must work by itself.
        match self.world.scenario.prefers_abort {
            true => choices.first().copied(),
            false => choices.last().copied(),
        }
    }

    /// True if the operator must either stop the primary or return to it.
    fn is_failover_needless(&self) -> bool {
        matches!(self.goal, Verb::Promote { force: false, .. })
            && self.world.primary().accepts_writes()
    }

    fn next_failback(&self, last: Verb, outcome: &Outcome) -> Verb {
        if matches!(outcome, Outcome::Failed(it) if it.message.id() == Some("clients-left-behind"))
        {
            if self.world.scenario.forces_failback {
                return Verb::Failback { force: true };
            }
            clients::stop_those_left_behind(self.world);
        }
        last
    }

    /// The commands that an error suggests. Without any, the operator tries again.
    fn advice(&self, error: &Fatal, last: Verb) -> Vec<Verb> {
        let message = &error.message;
        let suggests =
            |option| message.commands().any(|command| command.to_string().contains(option));
        let mut advice = Vec::new();
        if suggests("--abort") {
            advice.push(Verb::Abort);
        }
        if suggests("--fence-primary") {
            advice.push(Situation::FAILOVER.command());
        }
        if message.contains("--accept-loss") {
            advice.push(Verb::Promote {
                force: matches!(self.goal, Verb::Promote { force: true, .. }),
                fence: matches!(self.goal, Verb::Promote { fence: true, .. }),
                accept_loss: true,
            });
        }
        let cannot_return = self.world.is_any_open() || !self.world.primary().is_running;
        if last == Verb::Abort && cannot_return {
            advice.push(self.goal);
        } else if advice.is_empty() || message.contains("command again") {
            advice.push(last);
        }
        advice
    }
}

/// The second operator, who runs each command that a fault asks for. Commands are not `Send`, so
/// the network cannot spawn them.
pub(crate) async fn interfere(world: &Arc<World>, mut verbs: UnboundedReceiver<Verb>) {
    let verbs = stream::poll_fn(|cx| verbs.poll_recv(cx));
    let run = async |verb| {
        let outcome = commands::run(world, Role::SecondOperator, verb).await;
        if let Outcome::Failed(_) | Outcome::Killed = outcome {
            world.history().is_left_unfinished = true;
        }
    };
    verbs.for_each_concurrent(None, run).await;
}
