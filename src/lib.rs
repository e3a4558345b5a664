//! Replicates an etcd cluster (the primary) into an independent one (the standby), as a raft
//! learner of the primary.
//!
//! This crate has the command line. The rest of the program is in the other crates under `src`,
//! which `docs/development/architecture.md` describes. Their modules are exported here under the
//! paths that they had while there was one crate, and a renamed item also under its former name.
//!
//! These libraries serve the program and its tests, and change with every release. Only the
//! program's inputs, outputs and stored formats are stable: see `docs/guides/upgrading.md`.

pub mod cli;

pub use etcd_syncer_base::text;
pub use etcd_syncer_config as config;
pub use etcd_syncer_daemon as daemon;
pub use etcd_syncer_model::{ledger, pipeline, snapshot};
pub use etcd_syncer_net::{client, peer, tls, zookeeper};
pub use etcd_syncer_roles as roles;
pub use etcd_syncer_status as status;
pub use replica::standby;

pub mod archive {
    pub use etcd_syncer_archive::*;
    pub use etcd_syncer_base::time::{Clock, Timestamp};

    pub mod read {
        pub use etcd_syncer_archive::read::{ReadProgress as Progress, *};
        pub use etcd_syncer_kubernetes::{
            DeletionMark, as_json, as_protobuf, containers_of, definitions_of, encryption_key_of,
            may_be_object,
        };
    }
}

pub mod command {
    pub use etcd_syncer_attach as attach;
    pub use etcd_syncer_check as check;
    pub use etcd_syncer_command::{freeze_alarms, primary_status, sites, wait_for_stream};

    pub use crate::cli::seed::write_seed as seed;

    pub mod archive {
        pub use etcd_syncer_command::initial_cluster::InitialMember;
        pub use etcd_syncer_history::*;
    }

    pub mod switchover {
        pub use etcd_syncer_command::compaction_permission::check_may_compact;
        pub use etcd_syncer_command::hook_syntax::check_hook;
        pub use etcd_syncer_command::standby_login::StandbyConnection;
        pub use etcd_syncer_moves::*;

        pub mod back {
            pub use etcd_syncer_moves::rejoin::{Rejoin as Failback, *};
        }
    }
}

pub mod etcd {
    pub use etcd_syncer_base::command_hints;
    pub use etcd_syncer_base::etcd::*;
    pub use etcd_syncer_base::text::plural;
    pub use etcd_syncer_net::backoff;
    pub use etcd_syncer_net::client::{auth_responses, auth_session, grpc_channel, password_file};
}

pub mod exit {
    pub use etcd_syncer_base::exit::*;
    pub use etcd_syncer_net::error_chain::{own_message, with_causes};
}

pub mod replica {
    pub use etcd_syncer_replica::{LeaseSignal as Signal, *};

    pub mod install {
        pub use etcd_syncer_replica::install::{InstallProgress as Progress, *};
    }

    pub mod standby {
        pub use etcd_syncer_replica::standby::{unfreeze_lease_id as thaw_lease_id, *};
    }
}

pub mod source {
    pub use etcd_syncer_source::*;

    pub mod watch {
        pub use etcd_syncer_source::watch::{WatchProgress as Progress, *};
    }
}
