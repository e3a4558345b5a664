//! Generates random logs for injection into a real member, and compares the member's result with
//! the resolver's.

use anyhow::{Context, Result};
use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::pb::etcdpb::{InternalRaftRequest as Request, RequestHeader};
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::resolve::{Cause, ResolveProblem, Resolved};
use prost::Message as _;

use crate::histories::compare;
use crate::histories::generate::{Generator, PASSWORDS, Seen, Style};
use crate::histories::inject::{Injector, LEASE_TTL_MIN, Outcome};
use crate::histories::log_resolver::{FeedResult, LogResolver, Tally, View};

/// A random log, and the entries that were dropped while generating it.
pub(crate) struct Made {
    pub(crate) requests: Vec<Request>,
    /// The number of entries dropped because they crash members.
    pub(crate) poison: u64,
    /// The reasons for entries dropped because they are undecidable.
    pub(crate) undecided: Vec<String>,
}

pub(crate) fn style(full_version: &str, seed: u64) -> Style {
    let minor = full_version.split('.').nth(1).and_then(|minor| minor.parse().ok());
    Style {
        minor: minor.unwrap_or(0),
        is_raw: true,
        top_ranges: true,
        reputs: true,
        alarms: seed.is_multiple_of(2),
        large_values: false,
        odd_permissions: seed.is_multiple_of(3),
        odd_passwords: false,
    }
}

/// Generates a log of `length` entries. Each refers to the results of the earlier ones, so they are
/// resolved as they are generated.
pub(crate) fn make(injector: &Injector, seed: u64, length: usize) -> Result<Made> {
    let full_version = injector.full_version()?;
    let mut generator = Generator::new(seed, style(full_version, seed));
    let mut resolver = LogResolver::new(full_version, View::Voters(3), LEASE_TTL_MIN)?;
    resolver.feed_all(injector.head())?;
    let mut made = Made { requests: prelude(), poison: 0, undecided: Vec::new() };
    for (id, request) in (1..).zip(&made.requests) {
        let fed = resolver.feed(&committed(&resolver, &with_id(request, id)))?;
        anyhow::ensure!(matches!(fed, FeedResult::Taken(_)), "{request:?}: {fed:?}");
    }
    for (id, request) in (1..).zip(&mut made.requests) {
        *request = with_id(request, id);
    }
    let mut id = u64::try_from(made.requests.len())?;
    while made.requests.len() < length {
        id += 1;
        let position = resolver.state().position();
        generator.seen =
            Seen { revision: position.revision.0, compact: position.compact_revision.0 };
        let mut request = generator.request();
        request.header = Some(header(&mut generator, resolver.state().auth().revision(), id));
        let before = resolver.clone();
        match resolver.feed(&committed(&resolver, &request))? {
            // The result depends on timing, so drop the entry and roll back.
            FeedResult::Taken(resolved) if is_timing_dependent(&resolved) => {
                made.undecided.push("a former record of the requester".to_owned());
                resolver = before;
            }
            FeedResult::Taken(_) => made.requests.push(request),
            FeedResult::Halted(ResolveProblem::Poison(_)) => made.poison += 1,
            FeedResult::Halted(problem) => made.undecided.push(problem.to_string()),
        }
    }
    Ok(made)
}

pub(crate) fn committed(resolver: &LogResolver, request: &Request) -> Committed {
    Committed {
        index: RaftIndex(resolver.state().position().index.0 + 1),
        term: Term(2),
        kind: 0,
        data: request.encode_to_vec().into(),
    }
}

fn is_timing_dependent(resolved: &Resolved) -> bool {
    let disagreement = resolved.disagreement.as_ref();
    disagreement.is_some_and(|disagreement| disagreement.cause == Cause::FormerRecord)
}

pub(crate) fn with_id(request: &Request, id: u64) -> Request {
    let header = RequestHeader { id, ..request.header.clone().unwrap_or_default() };
    Request { header: Some(header), ..request.clone() }
}

/// The initial users and roles, without which most requests would have no effect.
pub(crate) fn prelude() -> Vec<Request> {
    use etcd_syncer_base::etcd::pb::etcdpb::*;
    let mut all = Vec::new();
    let mut add = |set: &dyn Fn(&mut Request)| {
        let mut request = Request::default();
        set(&mut request);
        all.push(request);
    };
    for name in ["root", "u", "v"] {
        add(&|request| {
            request.auth_user_add = Some(AuthUserAddRequest {
                name: name.to_owned(),
                password: PASSWORDS[0].to_owned(),
                options: Some(UserAddOptions { no_password: false }),
                hashed_password: String::new(),
            });
        });
    }
    for name in ["r", "s"] {
        add(&|request| {
            request.auth_role_add = Some(AuthRoleAddRequest { name: name.to_owned() });
        });
    }
    for (user, role) in [("root", "root"), ("u", "r"), ("v", "s")] {
        add(&|request| {
            request.auth_user_grant_role =
                Some(AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() });
        });
    }
    for (role, perm_type, key, range_end) in
        [("r", 2, "a", "d"), ("r", 0, "d", "\0"), ("s", 2, "c", "\0"), ("s", 1, "a", "")]
    {
        add(&|request| {
            request.auth_role_grant_permission = Some(AuthRoleGrantPermissionRequest {
                name: role.to_owned(),
                perm: Some(Permission { perm_type, key: key.into(), range_end: range_end.into() }),
            });
        });
    }
    all
}

fn header(generator: &mut Generator, auth_revision: u64, id: u64) -> RequestHeader {
    let username = match generator.rng.u32(0..100) {
        0..42 => "root",
        42..64 => "u",
        64..84 => "v",
        84..90 => "w",
        90..93 => "nobody",
        _ => "",
    };
    let old = generator.rng.u64(1..4);
    let auth_revision = match generator.rng.u32(0..100) {
        _ if username.is_empty() && old > 1 => 0,
        0..82 => auth_revision,
        82..92 => auth_revision.saturating_sub(old),
        92..95 => 0,
        95..97 => 1,
        _ => auth_revision + 2,
    };
    RequestHeader { id, username: username.to_owned(), auth_revision }
}

/// Injects a log and returns the discrepancies. There are none if the member matches the resolved
/// state, if it crashes where predicted, or if the log is undecidable.
pub(crate) async fn check(
    injector: &mut Injector,
    requests: &[Request],
) -> Result<(Vec<String>, Tally)> {
    let full_version = injector.full_version()?.to_owned();
    let mut resolver = LogResolver::new(&full_version, View::Voters(3), LEASE_TTL_MIN)?;
    let outcome = injector.apply(requests).await?;
    resolver.feed_all(injector.head()).context("the head is not understood")?;
    for (at, request) in requests.iter().enumerate() {
        let problem = match resolver.feed(&committed(&resolver, request))? {
            FeedResult::Taken(resolved) if is_timing_dependent(&resolved) => {
                return Ok((vec![], resolver.tally));
            }
            FeedResult::Taken(_) => continue,
            FeedResult::Halted(problem) => problem,
        };
        *resolver.tally.halts.entry(problem.to_string()).or_default() += 1;
        let is_poison = matches!(problem, ResolveProblem::Poison(_));
        let found = match &outcome {
            Outcome::Applied { .. } if is_poison => {
                vec![format!("no crash on {at}: {}", show(request))]
            }
            Outcome::Applied { .. } | Outcome::Crashed(_) => vec![],
        };
        return Ok((found, resolver.tally));
    }
    let (log, contents) = match outcome {
        Outcome::Applied { log, contents } => (log, contents),
        Outcome::Crashed(end) => {
            return Ok((vec![format!("the member crashed:\n{end}")], resolver.tally));
        }
    };
    let resolved = usize::try_from(resolver.state().position().index.0)?;
    let halted = resolver.feed_all(&log[resolved..])?;
    anyhow::ensure!(halted.is_none(), "halted at the entries of a start");
    let found = compare::differences(&resolver, &contents)?;
    Ok((found, resolver.tally))
}

/// Formats a request on one line, omitting unset fields.
pub(crate) fn show(request: &Request) -> String {
    let whole = format!("{request:?}");
    let parts = whole.split(", ");
    let is_set = |part: &&str| !part.trim_end_matches([' ', '}']).ends_with(": None");
    let set: Vec<&str> = parts.filter(is_set).collect();
    set.join(", ").replace("InternalRaftRequest { header: Some(RequestHeader ", "")
}

/// Prints each entry with its resolved outcome.
pub(crate) fn trace(injector: &Injector, requests: &[Request]) -> Result<()> {
    let mut resolver = LogResolver::new(injector.full_version()?, View::Voters(3), LEASE_TTL_MIN)?;
    resolver.feed_all(injector.head())?;
    for request in requests {
        let fed = resolver.feed(&committed(&resolver, request))?;
        let outcome = match &fed {
            FeedResult::Taken(resolved) => {
                format!("{:?} {:?}", resolved.outcome, resolved.disagreement)
            }
            FeedResult::Halted(problem) => format!("{problem:?}"),
        };
        println!(
            "{} rev {} auth {}: {} => {outcome}",
            resolver.state().position().index,
            resolver.state().position().revision,
            resolver.state().auth().revision(),
            show(request)
        );
    }
    Ok(())
}
