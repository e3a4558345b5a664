//! Performs the lookups on the primary that the pipeline requests for an entry. The replication
//! loop passes the result to the resolver.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::pipeline::resolve::{Permission, PrimaryState};
use etcd_syncer_model::pipeline::{Query, Response, RoleReading};
use etcd_syncer_net::client::{Cluster, Failure, MemberClients, RetryTimer};

use super::entry_outcome::MemberQuery;

/// Long enough for a leader election.
const RETRY_FOR: Duration = Duration::from_secs(10);

pub(crate) async fn look_up(
    members: Option<&MemberClients>,
    primary: ClusterId,
    state: &PrimaryState,
    query: Query,
) -> Result<Response, Message> {
    let members = members.ok_or("only `run` with --primary-endpoints queries the primary")?;
    let mut wait = RetryTimer::new(RETRY_FOR);
    loop {
        let attempt = match &query {
            Query::Members { question, members_min } => {
                let query = MemberQuery { members, members_min: *members_min, primary, state };
                query.ask(question).await
            }
            Query::Values(keys) => read_values(members, state, keys).await,
            Query::Role(name) => read_role(members, primary, name).await,
        };
        let failure = match attempt {
            Ok(conclusion) => return conclusion,
            Err(failure) => failure,
        };
        if matches!(failure, Failure::Refused(_))
            || !wait.wait_for_retry("the primary", &failure).await
        {
            return Err(message![
                "the query failed: ",
                failure.detail(),
                hint = "once the query can succeed, restart etcd-syncer to retry it"
            ]);
        }
        members.each().for_each(Cluster::switch_endpoint);
    }
}

/// Reads the values that `keys` have in `state`. Their digests prove that they are the right ones.
async fn read_values(
    members: &MemberClients,
    state: &PrimaryState,
    keys: &[Bytes],
) -> Result<Result<Response, Message>, Failure> {
    let revision = state.position().revision;
    let mut values = BTreeMap::new();
    for key in keys {
        let read = members.first_response(|member| async move {
            match member.read_at(key, revision.0).await {
                // The key may not have changed since.
                Err(failure) if failure.is_compacted() => member.read(key).await,
                read => read,
            }
        });
        let expected = state.key(key).map(|meta| meta.digest);
        let value = read.await?.map(|stored| stored.value);
        let Some(value) = value.filter(|value| Some(state.digest_key().digest(value)) == expected)
        else {
            return Ok(Err(message!["its history no longer has the value of revision {revision}"]));
        };
        values.insert(key.clone(), value);
    }
    Ok(Ok(Response::Values(values)))
}

/// etcd reads a role through its raft log, so the result includes every earlier entry.
async fn read_role(
    members: &MemberClients,
    primary: ClusterId,
    name: &str,
) -> Result<Result<Response, Message>, Failure> {
    let read = members.first_response(|member| async move {
        let found = member.permissions_of::<Permission>(&[name.to_owned()]).await?;
        let status = member.try_status().await?;
        if status.cluster != primary {
            let why = format!("{} belongs to another cluster", member.endpoint());
            return Err(Failure::Refused(why.into()));
        }
        Ok(RoleReading {
            // The entry that has deleted a role makes the reading inconclusive.
            permissions: found.into_iter().flatten().flatten().collect(),
            committed: status.committed,
        })
    });
    Ok(Ok(Response::Role(read.await?)))
}
