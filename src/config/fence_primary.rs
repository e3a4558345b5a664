//! Decides whether a failover freezes the old primary. Pure.

use etcd_syncer_model::pipeline::scope::Prefixes;

#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Moving clients")]
pub struct FenceArgs {
    /// Whether a failover freezes the whole old primary if it accepts writes, now or when it
    /// returns. Freezing it later requires a running etcd-syncer with role root there. [default:
    /// true, unless a stream without sites has only some of the primary's keys]
    #[arg(
        long,
        env = "ETCD_SYNCER_FENCE_PRIMARY",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = clap::builder::BoolishValueParser::new(),
        hide_possible_values = true,
        value_name = "BOOL"
    )]
    fence_primary: Option<bool>,
}

impl FenceArgs {
    pub fn fencing(self) -> Fencing {
        match self.fence_primary {
            Some(true) => Fencing::Always,
            Some(false) => Fencing::Never,
            None => Fencing::IfAllKeys,
        }
    }
}

/// Whether a failover freezes the old primary. A freeze stops the clients of all keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fencing {
    /// Also for a command that is no failover.
    #[default]
    Never,
    /// The operator has not set `--fence-primary`.
    IfAllKeys,
    Always,
}

impl Fencing {
    pub fn applies_to(self, scope: &Prefixes) -> bool {
        self.setting().unwrap_or_else(|| scope.has_all_keys())
    }

    /// The value of `--fence-primary`, if it is set.
    pub fn setting(self) -> Option<bool> {
        (self != Self::IfAllKeys).then_some(self == Self::Always)
    }
}
