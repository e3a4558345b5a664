//! Decides whether a failover freezes the old primary. Pure.

use etcd_syncer_model::pipeline::scope::Prefixes;

#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Moving clients")]
pub struct FenceArgs {
    /// Whether a failover freezes the whole old primary if it accepts writes, now or when it
    /// returns. Freezing it later requires a running etcd-syncer with role root there. [default:
    /// true, unless a stream without sites has --include-prefix]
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
    #[command(flatten)]
    pub unchecked_auth: UncheckedAuth,
}

#[derive(Clone, Copy, Debug, Default, clap::Args)]
#[command(next_help_heading = "Moving clients")]
pub struct UncheckedAuth {
    /// Freeze an old primary that has auth enabled, even if it runs etcd 3.4, or 3.5 before 3.5.36.
    /// While it is frozen, anyone who can connect to it can read its keys and make itself root.
    #[arg(
        long = "accept-unchecked-auth",
        id = "accept_unchecked_auth",
        env = "ETCD_SYNCER_ACCEPT_UNCHECKED_AUTH",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        default_value = "false",
        action = clap::ArgAction::Set,
        value_parser = clap::builder::BoolishValueParser::new(),
        hide_possible_values = true,
        value_name = "BOOL"
    )]
    pub is_accepted: bool,
}

impl FenceArgs {
    pub fn fencing(self) -> Fencing {
        match self.fence_primary {
            Some(true) => Fencing::Always,
            Some(false) => Fencing::Never,
            None => Fencing::IfAllClients,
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
    IfAllClients,
    Always,
}

impl Fencing {
    pub fn applies_to(self, scope: &Prefixes) -> bool {
        self.setting().unwrap_or_else(|| scope.moves_all_clients())
    }

    /// The value of `--fence-primary`, if it is set.
    pub fn setting(self) -> Option<bool> {
        (self != Self::IfAllClients).then_some(self == Self::Always)
    }
}
