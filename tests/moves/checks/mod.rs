//! The properties of a move. Each expectation comes from the scenario, from what has happened, or
//! from the true state of the clusters: never from a policy that etcd-syncer has stored, or from
//! its wording.

/// Records a violation with this message, unless the condition holds.
macro_rules! require {
    ($world:expr, $holds:expr, $($message:tt)+) => {{
        let holds: bool = $holds;
        if !holds {
            let violation = format!($($message)+);
            tracing::error!("VIOLATION: {violation}");
            $world.violations().push(violation);
        }
    }};
}

pub(crate) mod calls;
pub(crate) mod contents;
pub(crate) mod failback;
pub(crate) mod guard;
pub(crate) mod locks;
mod opening;
pub(crate) mod outcomes;
pub(crate) mod permissions;
pub(crate) mod replication;
mod reports;
pub(crate) mod revisions;
pub(crate) mod strays;
