//! Checks that the library still has the paths of earlier versions, in particular those of the
//! modules and items that have moved or were renamed. A missing path fails the compilation.

#![expect(unused_imports, reason = "the imports are the check")]

use etcd_syncer::archive::{Clock, Store, Timestamp, read, write};
use etcd_syncer::command::archive::{InitialMember, history, restore, undo};
use etcd_syncer::command::switchover::back::{Failback, RejoinOptions};
use etcd_syncer::command::switchover::{Move, StandbyConnection, check_hook, check_may_compact};
use etcd_syncer::command::{
    attach, check, freeze_alarms, primary_status, seed, sites, wait_for_stream,
};
use etcd_syncer::etcd::{
    auth_responses, auth_session, backoff, command_hints, grpc_channel, ids, password_file, plural,
};
use etcd_syncer::exit::{Fatal, own_message, with_causes};
use etcd_syncer::replica::{Replica, Signal};
use etcd_syncer::{
    cli, client, config, daemon, ledger, peer, pipeline, roles, snapshot, source, standby, status,
    text, tls, zookeeper,
};

mod renamed_in_0_7 {
    use etcd_syncer::archive::read::Progress as _;
    use etcd_syncer::replica::install::Progress as _;
    use etcd_syncer::source::watch::Progress as _;
    use etcd_syncer::standby::thaw_lease_id;
}
