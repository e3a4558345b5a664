//! Checks that the same users and passwords can log in to the primary and to the standby.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use etcd_syncer_base::etcd::pb::etcdpb::{self, InternalRaftRequest as Request};
use etcd_syncer_harness::PATIENCE;

use crate::histories::generate::{PASSWORDS, USERS};
use crate::histories::rpc::{Connection, Response};

/// For each user and password, whether the login succeeds.
pub(crate) type Logins = BTreeMap<(&'static str, &'static str), bool>;

/// Tries every user with every test password, an empty one and a wrong one. Returns `None` if auth
/// is disabled.
pub(crate) async fn of(endpoints: &[String]) -> Result<Option<Logins>> {
    let mut logins = Logins::new();
    for user in USERS {
        for password in PASSWORDS.into_iter().chain(["", "Zx9-nobodys"]) {
            let Some(fits) = fits(endpoints, user, password).await? else {
                return Ok(None);
            };
            logins.insert((user, password), fits);
        }
    }
    Ok(Some(logins))
}

async fn fits(endpoints: &[String], name: &str, password: &str) -> Result<Option<bool>> {
    let request = Request {
        authenticate: Some(etcdpb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            simple_token: String::new(),
        }),
        ..Request::default()
    };
    let started = Instant::now();
    for member in endpoints.iter().cycle().take_while(|_| started.elapsed() < PATIENCE) {
        match Connection::to(member.clone())?.send(&request, None).await? {
            Response::Done(_) => return Ok(Some(true)),
            Response::Refused(why) if why.contains("not enabled") => return Ok(None),
            Response::Refused(why) if why.contains("authentication failed") => {
                return Ok(Some(false));
            }
            Response::Refused(why) => bail!("login as {name}: {why}"),
            Response::Unknown => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
    bail!("no response to a login as {name}")
}

/// A login must succeed on the standby exactly if it does on the primary, except that it must fail
/// if the user's password was not replicated.
pub(crate) fn differences(
    primary: &Logins,
    standby: &Logins,
    not_carried: &BTreeMap<String, String>,
) -> Vec<String> {
    let mut found = Vec::new();
    for (place @ (user, password), expected) in primary {
        let expected = *expected && !not_carried.contains_key(*user);
        let does = standby.get(place);
        if does != Some(&expected) {
            found.push(format!("{user} with {password:?}: {does:?} for {expected}"));
        }
    }
    found
}
