//! Numbers the calls of a move or a failback, and decides which of them triggers a fault.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::text::Side;
use etcd_syncer_fakes::fake_etcd::grpc::Call;

use crate::faults::{Fault, Injection, Trigger};
use crate::process::{Process, Role};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Read,
    Write,
    /// A request that the step has already sent twice, as when it polls.
    Repeated,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    process: usize,
    finished_steps: usize,
    method: String,
    body: Bytes,
}

#[derive(Default)]
pub(crate) struct Schedule {
    pub(crate) is_active: bool,
    pending: Vec<Injection>,
    pub(crate) command_calls: Vec<CallKind>,
    /// The number of `command_calls` up to the latest fault.
    pub(crate) calls_until_fault: usize,
    instance_calls: usize,
    sent: BTreeMap<Request, usize>,
}

impl Schedule {
    pub(crate) fn of(faults: &[Injection]) -> Self {
        Self { is_active: true, pending: faults.to_vec(), ..Self::default() }
    }

    /// Counts a call, and returns the fault that it triggers.
    pub(crate) fn count(&mut self, caller: &Process, to: Side, call: &Call) -> Option<Fault> {
        if !self.is_active {
            return None;
        }
        let numbered = if caller.role == Role::Instance {
            self.instance_calls += 1;
            Trigger::Instance(self.instance_calls - 1)
        } else {
            let kind = self.classify(caller, call);
            self.command_calls.push(kind);
            Trigger::Command(self.command_calls.len() - 1)
        };
        let due = self.pending.iter().position(|pending| match pending.trigger {
            Trigger::After { step, side } => side == to && caller.notes().steps.contains(&step),
            trigger => trigger == numbered,
        })?;
        self.calls_until_fault = self.command_calls.len();
        Some(self.pending.remove(due).fault)
    }

    fn classify(&mut self, caller: &Process, call: &Call) -> CallKind {
        let request = Request {
            process: caller.id,
            finished_steps: caller.notes().steps.len(),
            method: call.method.clone(),
            body: call.request.clone(),
        };
        let count = self.sent.entry(request).or_default();
        *count += 1;
        match call.can_change() {
            _ if *count > 2 => CallKind::Repeated,
            true => CallKind::Write,
            false => CallKind::Read,
        }
    }
}
