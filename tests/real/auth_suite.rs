//! Contract tests of a standby's auth API (users, roles, logins). The same cases run against real
//! etcd and against `FakeAuth`, so that the fast tests can rely on the fake.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use etcd_client::{Client, ConnectOptions};
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::secret::{Credentials, Secret};
use etcd_syncer_fakes::auth_model::{SYNCER_USER, StoredPassword};
use etcd_syncer_fakes::fake_auth::FakeAuth;
use etcd_syncer_harness::{Cluster, Login, PATIENCE, SYNCER, Version, eventually, on, standby};
use etcd_syncer_model::pipeline::plan::auth::{AuthCall, FirstPassword, NewPassword};
use etcd_syncer_model::pipeline::resolve::Permission;
use etcd_syncer_net::client::MemberClients;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::tls::{KeyPairPaths, Link, Tls, TlsSettings};
use etcd_syncer_replica::standby::{Auth, EtcdStandby, Failure, Leases, Standby, read_store};

/// The password of etcd-syncer's own user.
const SYNCER_PASSWORD: &str = "the password of etcd-syncer";
const PASSWORD: &str = "swordfish";
/// The bcrypt hash of [`PASSWORD`], with cost 4.
const HASH: &str = "$2a$04$NuZtxFT5hff261P.dFSbEeMIsnFthFEg8GgOGLZsp1.srD2rnEwB2";

/// A standby under test, with a way to try a login.
trait Subject {
    type Standby: Auth;

    fn standby(&self) -> Self::Standby;
    /// Whether the login succeeds, or `None` if auth is disabled.
    async fn accepts_login(&self, name: &str, password: &str) -> Result<Option<bool>>;
}

struct Real(Cluster);

fn logged_in(cluster: &Cluster, credentials: Option<Credentials>) -> EtcdStandby {
    standby(cluster.client_endpoints(), AuthSession::new(credentials))
}

fn syncer_credentials() -> Option<Credentials> {
    Some(Credentials { name: SYNCER_USER.to_owned(), password: Secret::new(SYNCER_PASSWORD) })
}

impl Subject for Real {
    type Standby = EtcdStandby;

    fn standby(&self) -> EtcdStandby {
        logged_in(&self.0, syncer_credentials())
    }

    async fn accepts_login(&self, name: &str, password: &str) -> Result<Option<bool>> {
        let options = ConnectOptions::new().with_user(name, password);
        let error = match Client::connect(self.0.client_endpoints(), Some(options)).await {
            Ok(_) => return Ok(Some(true)),
            Err(error) => error.to_string(),
        };
        if error.contains("authentication is not enabled") {
            return Ok(None);
        }
        ensure!(error.contains("authentication failed"), "{error}");
        Ok(Some(false))
    }
}

impl Subject for FakeAuth {
    type Standby = Self;

    fn standby(&self) -> Self {
        self.clone()
    }

    async fn accepts_login(&self, name: &str, password: &str) -> Result<Option<bool>> {
        let state = self.state();
        let expected = match state.model.users.get(name).and_then(|user| user.password.clone()) {
            Some(StoredPassword::Ours) => Some(SYNCER_PASSWORD.into()),
            Some(StoredPassword::Hash(hash)) if hash == HASH => Some(PASSWORD.into()),
            Some(StoredPassword::Clear(clear)) => Some(clear),
            _ => None,
        };
        let is_right = expected.is_some_and(|expected: bytes::Bytes| expected == password);
        Ok(state.model.enabled.then_some(is_right))
    }
}

fn add(name: &str, first: FirstPassword) -> AuthCall {
    let name = name.to_owned();
    AuthCall::AddUser { name, first }
}

fn delete(name: &str) -> AuthCall {
    AuthCall::DeleteUser { name: name.to_owned() }
}

fn set(name: &str, password: NewPassword) -> AuthCall {
    let name = name.to_owned();
    AuthCall::SetPassword { name, password }
}

fn grant(user: &str, role: &str) -> AuthCall {
    let user = user.to_owned();
    let role = role.to_owned();
    AuthCall::GrantRole { user, role }
}

fn revoke(user: &str, role: &str) -> AuthCall {
    let user = user.to_owned();
    let role = role.to_owned();
    AuthCall::RevokeRole { user, role }
}

fn add_role(name: &str) -> AuthCall {
    AuthCall::AddRole { name: name.to_owned() }
}

fn delete_role(name: &str) -> AuthCall {
    AuthCall::DeleteRole { name: name.to_owned() }
}

fn permission(kind: i32, key: &'static str, range_end: &'static str) -> Permission {
    Permission { kind, key: key.into(), range_end: range_end.into() }
}

fn allow(role: &str, kind: i32, key: &'static str, range_end: &'static str) -> AuthCall {
    AuthCall::GrantPermission {
        role: role.to_owned(),
        permission: permission(kind, key, range_end),
    }
}

fn forbid(role: &str, key: &'static str, range_end: &'static str) -> AuthCall {
    AuthCall::RevokePermission {
        role: role.to_owned(),
        key: key.into(),
        range_end: range_end.into(),
    }
}

async fn change<S: Auth>(standby: &mut S, call: &AuthCall) -> Result<(), Failure> {
    let responses = standby.change_auth(std::slice::from_ref(call)).await;
    responses.into_iter().next().expect("a response")
}

/// Makes each call twice: the first must succeed, and the second must succeed and change nothing.
async fn all_done<S: Auth>(standby: &mut S, calls: &[AuthCall]) -> Result<()> {
    for call in calls {
        change(standby, call).await.with_context(|| format!("{call:?}"))?;
        let before = read_store(standby).await?;
        change(standby, call).await.with_context(|| format!("{call:?} again"))?;
        ensure!(read_store(standby).await? == before, "{call:?} again");
    }
    Ok(())
}

/// Asserts that each call fails with `NotApplied`, as its precondition is false, and changes
/// nothing.
async fn all_refused<S: Auth>(standby: &mut S, calls: &[AuthCall]) -> Result<()> {
    let before = read_store(standby).await?;
    for call in calls {
        let response = change(standby, call).await;
        ensure!(matches!(response, Err(Failure::NotApplied(_))), "{call:?}: {response:?}");
    }
    ensure!(read_store(standby).await? == before, "a refused call changed the store");
    Ok(())
}

async fn clear<S: Auth>(standby: &mut S) -> Result<()> {
    change(standby, &AuthCall::Disable).await?;
    let store = read_store(standby).await?;
    for name in store.users.keys() {
        change(standby, &delete(name)).await?;
    }
    for name in store.roles.keys() {
        change(standby, &delete_role(name)).await?;
    }
    let store = read_store(standby).await?;
    ensure!(store.users.is_empty() && store.roles.is_empty(), "{store:?}");
    ensure!(!store.enabled, "{store:?}");
    Ok(())
}

async fn stores_users_and_roles(subject: &impl Subject) -> Result<()> {
    let mut standby = subject.standby();
    clear(&mut standby).await?;
    let missing = [
        grant("u", "r"),
        grant("u", "root"),
        set("u", NewPassword::Random),
        allow("r", 0, "k", ""),
        AuthCall::Enable,
    ];
    all_refused(&mut standby, &missing).await?;
    let gone = [delete("u"), delete_role("r"), revoke("u", "r"), forbid("r", "k", "")];
    all_done(&mut standby, &gone).await?;
    let calls = [
        add("u", FirstPassword::Random),
        add("cert", FirstPassword::NoPassword),
        set("u", NewPassword::Random),
        add_role("r"),
        grant("u", "r"),
        grant("u", "root"),
        grant("cert", "r"),
        forbid("r", "k", ""),
    ];
    all_done(&mut standby, &calls).await?;
    all_refused(&mut standby, &[grant("u", "nothing"), AuthCall::Enable]).await?;
    let store = read_store(&mut standby).await?;
    let roles = |name: &str| store.users.get(name).cloned();
    ensure!(roles("u") == Some(BTreeSet::from(["r".into(), "root".into()])), "{store:?}");
    ensure!(roles("cert") == Some(BTreeSet::from(["r".into()])), "{store:?}");
    let names = ["nobody".to_owned(), "u".to_owned()];
    let found = standby.roles_of(&names).await?;
    ensure!(found[0].is_none() && found[1].is_some(), "{found:?}");
    let found = standby.permissions_of(&["nothing".to_owned()]).await?;
    ensure!(found == [None], "{found:?}");
    let calls = [revoke("u", "root"), delete_role("r"), delete("cert")];
    all_done(&mut standby, &calls).await?;
    let store = read_store(&mut standby).await?;
    ensure!(store.users.len() == 1 && store.roles.is_empty(), "{store:?}");
    ensure!(store.users["u"].is_empty(), "the user still has a deleted role: {store:?}");
    Ok(())
}

/// The planner's model, `Store::apply`, must predict the result of each call.
async fn replaces_permissions_like_the_model(subject: &impl Subject) -> Result<()> {
    let mut standby = subject.standby();
    clear(&mut standby).await?;
    all_done(&mut standby, &[add_role("r")]).await?;
    let mut store = read_store(&mut standby).await?;
    for call in [
        allow("r", 0, "m", ""),
        allow("r", 1, "k", ""),
        allow("r", 2, "k", "z"),
        allow("r", 0, "k", "z"),
        allow("r", 2, "k", ""),
        allow("r", 1, "z", "\0"),
        allow("r", 7, "y", ""),
        forbid("r", "k", ""),
        allow("r", 1, "k", "z"),
        forbid("r", "k", "z"),
        forbid("r", "nothing", ""),
    ] {
        change(&mut standby, &call).await.with_context(|| format!("{call:?}"))?;
        store.apply(&call);
        let found = read_store(&mut standby).await?;
        ensure!(found == store, "{call:?}: {found:?} for {store:?}");
    }
    let left = [permission(0, "m", ""), permission(7, "y", ""), permission(1, "z", "\0")];
    ensure!(store.roles["r"] == left, "{store:?}");
    Ok(())
}

async fn checks_logins(subject: &impl Subject) -> Result<()> {
    let mut standby = subject.standby();
    clear(&mut standby).await?;
    let supports_hashes = standby.supports_password_hashes().await?;
    let secret = || Secret::new(PASSWORD);
    let known = if supports_hashes {
        NewPassword::Hash(Secret::new(HASH))
    } else {
        NewPassword::Clear(secret())
    };
    let calls = [
        add(SYNCER_USER, FirstPassword::OwnUser),
        grant(SYNCER_USER, "root"),
        add("root", FirstPassword::Random),
        grant("root", "root"),
        set("root", known.clone()),
        add("random", FirstPassword::Random),
        add("cert", FirstPassword::NoPassword),
        set("cert", known.clone()),
        add("clear", FirstPassword::Random),
        set("clear", NewPassword::Clear(secret())),
        add_role("root"),
    ];
    all_done(&mut standby, &calls).await?;
    ensure!(
        subject.accepts_login(SYNCER_USER, SYNCER_PASSWORD).await?.is_none(),
        "no login while disabled"
    );
    all_done(&mut standby, &[AuthCall::Enable]).await?;
    ensure!(standby.is_auth_enabled().await?, "enabled");
    for (name, password, expected) in [
        (SYNCER_USER, SYNCER_PASSWORD, true),
        (SYNCER_USER, "", false),
        ("root", PASSWORD, true),
        ("root", "", false),
        ("random", PASSWORD, false),
        ("random", "", false),
        ("cert", PASSWORD, false),
        ("cert", "", false),
        ("clear", PASSWORD, true),
        ("clear", "", false),
        ("nobody", PASSWORD, false),
    ] {
        let response = subject.accepts_login(name, password).await?;
        ensure!(response == Some(expected), "{name} with {password:?}: {response:?}");
    }
    // etcd-syncer's login works for an instance that has no token yet. While auth is enabled, etcd
    // refuses to remove the user or the role `root`.
    let protected = [delete("root"), revoke("root", "root"), delete_role("root")];
    all_refused(&mut subject.standby(), &protected).await?;
    all_done(&mut standby, &[set("root", NewPassword::Random)]).await?;
    ensure!(
        subject.accepts_login("root", PASSWORD).await? == Some(false),
        "the old password still works"
    );
    ensure!(standby.root_has_password().await?, "root has no password");
    all_done(&mut standby, &[AuthCall::Disable]).await?;
    ensure!(!standby.is_auth_enabled().await?, "disabled");
    // The token from before auth was disabled must not make later calls fail.
    all_done(&mut standby, &[delete("root"), AuthCall::Disable]).await?;
    let without = add("root", FirstPassword::NoPassword);
    for call in [without, grant("root", "root"), AuthCall::Enable] {
        all_done(&mut standby, &[call]).await?;
    }
    ensure!(!standby.root_has_password().await?, "root has a password");
    all_done(&mut standby, &[AuthCall::Disable]).await
}

/// Calls that are sent concurrently must get their responses in the order of the calls.
async fn handles_concurrent_calls(subject: &impl Subject) -> Result<()> {
    let mut standby = subject.standby();
    clear(&mut standby).await?;
    let names: Vec<String> = (0..10).map(|number| format!("u{number}")).collect();
    let adds: Vec<_> = names.iter().map(|name| add(name, FirstPassword::Random)).collect();
    ensure!(
        adds.chunk_by(AuthCall::can_run_with).count() == 1,
        "the calls cannot run concurrently"
    );
    let responses = standby.change_auth(&adds).await;
    ensure!(responses.iter().all(Result::is_ok), "{responses:?}");
    let sets: Vec<_> = ["u3", "nobody", "u4"].map(|name| set(name, NewPassword::Random)).into();
    let responses = standby.change_auth(&sets).await;
    ensure!(responses[0].is_ok() && responses[2].is_ok(), "{responses:?}");
    ensure!(matches!(responses[1], Err(Failure::NotApplied(_))), "{responses:?}");
    ensure!(standby.users().await? == names, "users are missing");
    Ok(())
}

async fn suite(subject: &impl Subject) -> Result<()> {
    stores_users_and_roles(subject).await.context("users and roles")?;
    replaces_permissions_like_the_model(subject).await.context("permissions")?;
    handles_concurrent_calls(subject).await.context("several")?;
    checks_logins(subject).await.context("auth")
}

#[tokio::test]
async fn fake_auth_passes_the_auth_suite() -> Result<()> {
    suite(&FakeAuth::new(true)).await?;
    suite(&FakeAuth::new(false)).await
}

/// A missing or rejected token must cause a login and a retry, not a failure.
async fn logs_in_on_demand(cluster: &Cluster) -> Result<()> {
    let mut standby = logged_in(cluster, syncer_credentials());
    for call in [
        add(SYNCER_USER, FirstPassword::OwnUser),
        grant(SYNCER_USER, "root"),
        add("root", FirstPassword::Random),
        grant("root", "root"),
    ] {
        change(&mut standby, &call).await?;
    }
    let mut idle = logged_in(cluster, syncer_credentials());
    idle.about().await?;
    change(&mut standby, &AuthCall::Enable).await?;
    idle.about().await.context("without a token")?;
    // Disabling auth invalidates every token.
    change(&mut standby, &AuthCall::Disable).await?;
    change(&mut standby, &AuthCall::Enable).await?;
    idle.about().await.context("with an old token")?;
    // Setting a password, even the same one, invalidates the user's tokens.
    change(&mut standby, &set(SYNCER_USER, NewPassword::OwnUser)).await?;
    standby.about().await.context("after its own password changed")?;
    for round in 0..20 {
        change(&mut standby, &add_role(&format!("r{round}"))).await?;
        idle.about().await.context("while roles change")?;
    }

    let mut anonymous = logged_in(cluster, None);
    let response = anonymous.about().await.map_err(|failure| failure.to_string());
    ensure!(
        response.as_ref().is_err_and(|text| text.contains("--standby-password-file")),
        "{response:?}"
    );
    let wrong = Credentials { name: SYNCER_USER.to_owned(), password: Secret::new("wrong") };
    let mut wrong = logged_in(cluster, Some(wrong));
    let response = wrong.about().await;
    let user = format!("{SYNCER_USER:?}");
    let names_login = |text: &str| text.contains(&user) && text.contains("--standby-user");
    ensure!(
        matches!(&response, Err(Failure::Refused(text)) if names_login(&text.to_string())),
        "{response:?}"
    );
    change(&mut standby, &revoke(SYNCER_USER, "root")).await?;
    // Right after a change of users, a denial is retried, because etcd 3.5 may be wrong about it.
    let refusal = eventually("a final denial", PATIENCE, async || match standby.about().await {
        Err(Failure::NotApplied(why)) => Err(anyhow!(why)),
        response => Ok(response),
    });
    let response = refusal.await?;
    ensure!(
        matches!(&response, Err(Failure::Refused(text)) if text.contains("user grant-role")),
        "{response:?}"
    );
    Ok(())
}

async fn start(version: Version, args: &[&str]) -> Result<Cluster> {
    let builder = Cluster::builder(version);
    builder.extra_args(args.iter().copied()).start().await
}

/// Waits until `supports_hashes` is as expected. A new cluster has no cluster version for a few
/// seconds.
async fn wait_supports_hashes(cluster: &Cluster, expected: bool) -> Result<()> {
    let mut standby = logged_in(cluster, syncer_credentials());
    eventually("hashes", PATIENCE, async || {
        let supported = standby.supports_password_hashes().await?;
        ensure!(supported == expected, "supports hashes: {supported}");
        Ok(())
    })
    .await
}

async fn real(version: Version) -> Result<()> {
    let (one, two) = tokio::try_join!(start(version, &[]), start(version, &[]))?;
    wait_supports_hashes(&one, version > Version::V3_4).await?;
    suite(&Real(one)).await?;
    logs_in_on_demand(&two).await
}

#[tokio::test]
async fn real_etcd_passes_the_auth_suite() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], real).await
}

/// etcd accepts the certificate too, so no rejection would lead to another login.
#[tokio::test]
async fn a_cancelled_first_login_is_repeated() -> Result<()> {
    let mut cluster = Cluster::builder(Version::V3_6).secured(Login::Both).start().await?;
    let security = cluster.security().context("secured")?;
    let files = security.issue(SYNCER)?;
    let tls = Tls::load(TlsSettings {
        pair: Some(KeyPairPaths { cert: files.cert, key: files.key }),
        trusted_ca: Some(security.ca_file().into()),
        ..TlsSettings::new(Link::Standby)
    })?;
    let root = Credentials {
        name: "root".to_owned(),
        password: Secret::new(etcd_syncer_harness::PASSWORD),
    };
    let session = AuthSession::new(Some(root)).with_tls(Some(tls));
    let members = MemberClients::new(cluster.client_endpoints(), &session);
    for member in members.each() {
        member.connection_without_login().await?;
    }
    cluster.pause(0)?;
    let found = members.clusters(Duration::from_millis(100)).await;
    ensure!(found.is_empty() && !session.has_token());
    cluster.resume(0)?;
    members.clusters(PATIENCE).await;
    ensure!(session.has_token());
    Ok(())
}

/// A request that is authenticated by a certificate also carries an auth revision. If users or
/// roles change before it is applied, etcd rejects it (`ErrAuthOldRevision`), and logging in does
/// not help.
#[tokio::test]
async fn certificate_user_stays_authorized_while_roles_change() -> Result<()> {
    let cluster = Cluster::builder(Version::V3_6);
    let cluster = cluster.secured(Login::Certificates).start().await?;
    let files = cluster.security().context("secured")?.issue(SYNCER)?;
    let tls = Tls::load(TlsSettings {
        pair: Some(KeyPairPaths { cert: files.cert, key: files.key }),
        trusted_ca: Some(cluster.security().context("secured")?.ca_file().into()),
        ..TlsSettings::new(Link::Standby)
    })?;
    let mut standby =
        standby(cluster.client_endpoints(), AuthSession::new(None).with_tls(Some(tls)));
    let mut auth = cluster.client().await?.auth_client();
    let changing = async {
        for round in 0..300 {
            auth.role_add(format!("r{round}")).await?;
        }
        anyhow::Ok(())
    };
    let asking = async {
        loop {
            standby.about().await?;
            for response in standby.grant(&[(LeaseId(7), 60)]).await {
                response?;
            }
            standby.revoke(&[LeaseId(7)]).await?;
        }
    };
    tokio::select! {
        done = changing => done,
        failed = asking => failed,
    }
}

async fn start_with_jwts(ttl: &str) -> Result<Cluster> {
    let directory = tempfile::tempdir()?;
    let key = directory.path().join("key");
    std::fs::write(&key, "a key of thirty-two bytes or more")?;
    let key = key.display();
    let token = format!("--auth-token=jwt,priv-key={key},sign-method=HS256,ttl={ttl}");
    start(Version::V3_6, &[&token]).await
}

/// A JWT is valid for one auth revision only.
#[tokio::test]
async fn login_is_repeated_when_a_jwt_is_outdated() -> Result<()> {
    logs_in_on_demand(&start_with_jwts("1h").await?).await
}

/// A JWT expires at a fixed time, however often it is used.
#[tokio::test]
async fn login_is_repeated_when_a_jwt_expires() -> Result<()> {
    outlives_its_token(&start_with_jwts("3s").await?).await
}

#[tokio::test]
async fn login_is_repeated_when_a_simple_token_expires() -> Result<()> {
    outlives_its_token(&start(Version::V3_7, &["--auth-token-ttl=3"]).await?).await
}

async fn outlives_its_token(cluster: &Cluster) -> Result<()> {
    let mut standby = logged_in(cluster, syncer_credentials());
    for call in [
        add(SYNCER_USER, FirstPassword::OwnUser),
        grant(SYNCER_USER, "root"),
        add("root", FirstPassword::Random),
        grant("root", "root"),
        AuthCall::Enable,
    ] {
        change(&mut standby, &call).await?;
    }
    for _ in 0..2 {
        standby.about().await?;
        // Lets the token expire: 3 s, and up to 1 s until etcd notices. Any longer is as good.
        tokio::time::sleep(Duration::from_millis(4500)).await;
        standby.about().await.context("with an expired token")?;
    }
    Ok(())
}

/// A 3.4 member stores an empty password when it applies a hash that a newer member has accepted.
#[tokio::test]
async fn standby_partly_upgraded_from_3_4_accepts_no_password_hashes() -> Result<()> {
    let builder = Cluster::builder(Version::V3_4).members(2);
    let mut cluster = builder.start().await?;
    wait_supports_hashes(&cluster, false).await?;
    cluster.restart_as(0, Version::V3_5).await?;
    let first = vec![cluster.client_endpoints()[0].clone()];
    let mut upgraded = standby(first, AuthSession::new(None));
    ensure!(!upgraded.supports_password_hashes().await?, "one member is of 3.4");
    cluster.restart_as(1, Version::V3_5).await?;
    wait_supports_hashes(&cluster, true).await
}
