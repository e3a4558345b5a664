//! Checks that the library still has the paths of version 0.4, in particular those of the modules
//! and items that have moved since. A missing path fails the compilation.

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
