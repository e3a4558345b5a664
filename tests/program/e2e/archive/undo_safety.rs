//! `history` and `undo` do no new damage: to later writes, to locks, to the primary's space, or to
//! another cluster.

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, DeleteOptions, PutOptions, ResignOptions};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, CommandOutput, PATIENCE, STREAM, Syncer, Terminal, Version, clusters,
    eventually, flush_archive, read_keys, report, repository,
};
use serde_json::{Value, json};

struct Scene {
    syncer: Syncer,
    archive: Archive,
    client: Client,
    primary: Cluster,
}

impl Scene {
    async fn start(version: Version, etcd_args: &[&str]) -> Result<Self> {
        Self::start_in(Archive::in_directory()?, version, etcd_args).await
    }

    async fn start_in(archive: Archive, version: Version, etcd_args: &[&str]) -> Result<Self> {
        let primary = Cluster::builder(version).extra_args(etcd_args.to_vec()).start().await?;
        let syncer = archive.attach(&primary, None, &[]).await?;
        Ok(Self { syncer, archive, client: primary.client().await?, primary })
    }

    async fn run_on(&self, cluster: &Cluster, line: &str) -> Result<CommandOutput> {
        let line = format!("{line} --prefix=/app/ --primary-endpoints={}", cluster.endpoints());
        self.archive.run(&line.split(' ').collect::<Vec<_>>()).await
    }

    async fn run(&self, line: &str) -> Result<CommandOutput> {
        self.run_on(&self.primary, line).await
    }

    async fn text(&self, line: &str) -> Result<String> {
        self.run(line).await?.into_stdout()
    }

    async fn flush(&mut self) -> Result<()> {
        flush_archive(&mut self.syncer, &self.primary).await
    }

    async fn delete_all(&mut self) -> Result<()> {
        self.client.delete("/app/", Some(DeleteOptions::new().with_prefix())).await?;
        Ok(())
    }

    async fn elect(&mut self, node: &str) -> Result<()> {
        let lease = self.client.lease_grant(600, None).await?.id();
        self.client.put("/app/leader", node, Some(PutOptions::new().with_lease(lease))).await?;
        Ok(())
    }

    /// In the order of the keys.
    async fn values(&self) -> Result<Vec<String>> {
        let keys = read_keys(&self.client).await?.1.into_values();
        Ok(keys.map(|key| String::from_utf8_lossy(&key.value).into_owned()).collect())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_command_reverts_only_the_accident() -> Result<()> {
    const CLAIM: &str = r#"{"kind":"Claim","metadata":{}}"#;
    const MARKED: &str = r#"{"kind":"Claim","metadata":{"deletionTimestamp":"2026"}}"#;
    let archive = Archive::in_directory()?.encrypted()?;
    let mut scene = Scene::start_in(archive, Version::V3_5, &[]).await?;
    scene.client.put("/app/claim", CLAIM, None).await?;
    scene.client.put("/app/password", "leaked", None).await?;
    scene.elect("a").await?;
    for job in 0..10 {
        let key = format!("/app/jobs/{job}");
        scene.client.put(&*key, "done", None).await?;
        scene.client.delete(key, None).await?;
    }
    scene.client.put("/app/claim", MARKED, None).await?;
    scene.client.put("/app/password", "changed", None).await?;
    scene.client.delete("/app/leader", None).await?;
    scene.client.delete("/app/claim", None).await?;
    scene.elect("b").await?;

    let listing = scene.archive.json(&["archive"]).await?;
    let timeline = listing["ranges"][0]["timeline"].as_str().context("no timeline")?;
    // The archive does not have these writes yet.
    let args = [
        "--prefix=/app/",
        "--pattern=/other/*",
        "--timeline",
        timeline,
        "--primary-version",
        scene.primary.full_version(0)?,
        "--primary-endpoints",
        &scene.primary.endpoints(),
    ];
    let undo = scene.archive.suggested_undo(&args).await?;
    assert_contains_all(&undo, &["--archive-key-file"])?;
    let too_late = scene.run("undo --deletions=28 --yes --json").await?;
    too_late.assert_code(1)?;
    ensure!(too_late.json()?["keys"] == json!({"marked": ["/app/claim"]}), "{too_late:?}");
    let shown = Terminal::new(scene.primary.binaries()?)?.run(&undo, "yes\n").await?;
    assert_contains_all(&shown, &["/app/leader", "at revision 30"])?;
    ensure!(scene.values().await? == [CLAIM, "b", "changed"]);
    scene.text("undo --until-revision=4 --yes").await?;
    ensure!(scene.values().await? == [CLAIM, "b", "leaked"]);

    scene.syncer.kill()?;
    scene.delete_all().await?;
    let warning = scene.run("history").await?.stderr;
    assert_contains_all(&warning, &["behind the primary"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_write_is_shown_on_request_and_reverted_in_the_right_cluster() -> Result<()> {
    let mut scene = Scene::start(Version::V3_6, &[]).await?;
    scene.client.put("/app/a", "same\ngood\x1b", None).await?;
    scene.client.put("/app/a", "same\nwrong", None).await?;
    scene.flush().await?;
    for plain in ["history", "undo --changes=3 --dry-run", "undo --changes=3 --dry-run --json"] {
        let shown = scene.text(plain).await?;
        ensure!(!shown.contains("good") && !shown.contains("c2FtZQ"), "{shown}");
    }
    let preview = scene.text("undo --changes=3 --dry-run --show-values").await?;
    assert_contains_all(&preview, &["- wrong", r"+ good\u{1b}"])?;
    let report = scene.text("undo --changes=3 --show-values --yes --json").await?;
    let report: Value = serde_json::from_str(&report)?;
    ensure!(report["values"]["/app/a"]["old"] == "c2FtZQpnb29kGw==", "{report}");
    ensure!(report["written"] == json!({"first": 4, "last": 4}), "{report}");
    ensure!(scene.values().await? == ["same\ngood\x1b"]);

    let mut other = Cluster::builder(Version::V3_6).start().await?;
    let overwrite = "undo --until-revision=2 --yes";
    scene.run_on(&other, "undo --until-revision=3 --yes").await?.assert_success()?;
    scene.run_on(&other, overwrite).await?.assert_error(1, "unrelated-cluster")?;
    ensure!(read_keys(&other.client().await?).await?.0 == 2);
    scene.run_on(&other, &format!("{overwrite} --force")).await?.assert_success()?;
    ensure!(read_keys(&other.client().await?).await?.0 == 3);
    // A restored cluster descends from the archived one.
    scene.client.put("/app/b", "old", None).await?;
    scene.client.put("/app/b", "new", None).await?;
    scene.flush().await?;
    scene.archive.restore_into(&mut other, &[]).await?;
    scene.run_on(&other, "undo --until-revision=5 --yes").await?.assert_success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_the_quota_nor_the_largest_value_defeats_an_undo() -> Result<()> {
    let limits = ["--quota-backend-bytes=8000000", "--max-request-bytes=200000"];
    let mut scene = Scene::start(Version::V3_5, &limits).await?;
    let largest = format!("/app/{}", "x".repeat(200));
    scene.client.put(&*largest, vec![1; 199_700], None).await?;
    for number in 0..44 {
        scene.client.put(format!("/app/{number}"), vec![2; 100_000], None).await?;
    }
    scene.delete_all().await?;
    scene.flush().await?;
    let refusal = scene.run("undo --deletions=47 --yes").await?;
    refusal.assert_error(1, "primary-too-small")?;
    ensure!(scene.values().await?.is_empty());

    let hints = refusal.stderr;
    let terminal = Terminal::new(scene.primary.binaries()?)?;
    for command in hints.split('`').filter(|part| part.starts_with("etcdctl")) {
        terminal.run(command, "").await?;
    }
    scene.flush().await?;
    let output = scene.run("undo --deletions=47 --yes --json").await?;
    let report = output.json()?;
    ensure!(output.code == Some(1) && report["errors"][&largest].is_string(), "{report}");
    scene.client.put("/other", "", None).await?;
    let all = etcd_client::GetOptions::new().with_prefix().with_count_only();
    ensure!(scene.client.get("/app/", Some(all)).await?.count() == 44);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_namespace_returns_whole_and_no_lock_is_revived() -> Result<()> {
    const TOKEN: &str = "k8s:enc:aescbc:v1:key:good";
    let mut scene = Scene::start(Version::V3_7, &[]).await?;
    let lease = scene.client.lease_grant(600, None).await?.id();
    let locks = [format!("/app/locks/{lease:x}"), "/app/locks/named".to_owned()];
    for lock in &locks {
        scene.client.put(&**lock, "", Some(PutOptions::new().with_lease(lease))).await?;
    }
    for (key, value) in [
        ("/registry/leases/system/manager", "k8s:enc:a"),
        ("/app/namespaces/shop", "{}"),
        ("/app/secrets/shop/token", TOKEN),
        ("/app/namespaces/shop", r#"{"metadata":{"deletionTimestamp":"2026"}}"#),
        ("/app/secrets/shop/token", "k8s:enc:aescbc:v1:key:marked"),
        ("/registry/leases/system/manager", "k8s:enc:b"),
    ] {
        scene.client.put(key, value, None).await?;
    }
    // The holders release their locks without a condition.
    for lock in &locks {
        scene.client.delete(&**lock, None).await?;
    }

    scene.flush().await?;
    let of_locks = ["--prefix=/app/locks/"];
    let undo = scene.archive.suggested_undo(&of_locks).await?;
    assert_contains_all(&undo, &["--deletions=11 "])?;
    scene.text("undo --deletions=7-11 --yes").await?;
    scene.text("undo --until-revision=2 --yes").await?;
    ensure!(scene.values().await? == ["{}", TOKEN, "k8s:enc:b"]);
    scene.text("undo --changes=7-11 --prefix=/registry/ --overwrite --yes").await?;
    ensure!(scene.values().await? == ["", "", "{}", TOKEN, "k8s:enc:b"]);

    // This time, the release follows the accident, and deletes nothing.
    scene.delete_all().await?;
    scene.client.delete(&*locks[1], None).await?;
    scene.flush().await?;
    let (last, _) = read_keys(&scene.client).await?;
    scene.text(&format!("undo --deletions={last} --yes")).await?;
    ensure!(scene.values().await? == ["{}", TOKEN, "k8s:enc:b"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_a_restore_has_dropped_counts_for_nothing() -> Result<()> {
    let mut scene = Scene::start(Version::V3_6, &[]).await?;
    scene.client.put("/other", "other", None).await?;
    scene.client.put("/app/a", "good", None).await?;
    scene.delete_all().await?;
    scene.client.put("/app/token", "revoked", None).await?;
    scene.client.put("/app/a", "dropped", None).await?;
    scene.client.put("/app/b", "vanished", None).await?;
    scene.flush().await?;
    scene.syncer.kill()?;
    scene.archive.restore_into(&mut scene.primary, &["--until-revision=5"]).await?;
    let in_gap = Timestamp::now();
    let preview = scene.text("undo --deletions=4 --dry-run --json").await?;
    let preview: Value = serde_json::from_str(&preview)?;
    ensure!(preview["keys"]["missing"] == json!(["/app/a"]), "{preview}");
    scene.syncer = scene.archive.attach(&scene.primary, None, &[]).await?;
    scene.client = scene.primary.client().await?;
    scene.client.delete("/app/token", None).await?;
    scene.flush().await?;

    let shown = scene.text(&format!("history --since={in_gap}")).await?;
    let command = |word| shown.split('`').find(|part| part.contains(word)).context(shown.clone());
    let terminal = Terminal::new(scene.primary.binaries()?)?;
    terminal.run(&command("FIRST-LAST")?.replace("FIRST-LAST", "4"), "yes\n").await?;
    terminal.run(command("--deletions=8-")?, "yes\n").await?;
    ensure!(scene.values().await? == ["good", "vanished", "other"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writable_primary_that_was_replaced_is_refused() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut client = primary.client().await?;
    client.put("/app/a", "1", None).await?;
    let archive = Archive::in_directory()?;
    let syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    let mut scene = Scene { syncer, archive, client, primary };
    let undo = format!("undo --until-revision=2 --yes --standby-endpoints={}", standby.endpoints());
    scene.text(&undo).await?;
    report("promote", &standby, &["--yes", "--force", "--fence-primary=false"]).await?;
    scene.delete_all().await?;
    scene.run(&undo).await?.assert_error(1, "not-the-primary")?;
    scene.text(&format!("{undo} --force")).await?;
    ensure!(scene.values().await? == ["1"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn real_values_return_over_defaults_but_not_silently_across_a_gap() -> Result<()> {
    let mut scene = Scene::start(Version::V3_6, &[]).await?;
    scene.client.put("/other", "other", None).await?;
    for value in ["real", "default"] {
        scene.client.put("/app/a", value, None).await?;
        scene.delete_all().await?;
    }
    let shown = scene.text("history").await?;
    let command = shown.split('`').find(|part| part.ends_with("--overwrite"));
    ensure!(!shown.contains("pass one range"), "{shown}");
    let terminal = Terminal::new(scene.primary.binaries()?)?;
    let compare = shown.lines().find(|line| line.ends_with("--show-values"));
    let values = terminal.run(compare.context("no comparison")?, "").await?;
    assert_contains_all(&values, &["+ real"])?;
    scene.syncer.kill()?;
    let members = scene.client.member_list().await?;
    for learner in members.members().iter().filter(|member| member.is_learner()) {
        scene.client.member_remove(learner.id()).await?;
    }
    scene.client.put("/app/a", "revoked", None).await?;
    scene.delete_all().await?;
    scene.syncer = scene.archive.attach(&scene.primary, None, &[]).await?;
    scene.flush().await?;
    scene.run("undo --deletions=6 --yes").await?.assert_error(1, "later-changes-unknown")?;
    ensure!(scene.values().await? == ["other"]);
    terminal.run(command.context("no command")?, "yes\n").await?;
    ensure!(scene.values().await? == ["real", "other"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_of_one_prefix_does_not_write_to_a_possible_standby() -> Result<()> {
    let mut scene = Scene::start(Version::V3_5, &[]).await?;
    scene.client.put("/app/a", "1", None).await?;
    scene.flush().await?;
    let other = Cluster::builder(Version::V3_5).start().await?;
    let mut admin = other.client().await?;
    for name in ["root", "app"] {
        admin.role_add(name).await?;
        admin.user_add(name, "secret", None).await?;
        admin.user_grant_role(name, name).await?;
    }
    admin
        .role_grant_permission("app", etcd_client::Permission::read_write("/app/").with_prefix())
        .await?;
    admin.auth_enable().await?;
    std::fs::write(scene.archive.path("password"), "secret")?;
    let undo = "undo --until-revision=2 --yes --primary-user=app --primary-password-file=password";
    scene.run_on(&other, undo).await?.assert_error(1, "not-the-primary")?;
    scene.run_on(&other, &format!("{undo} --force")).await?.assert_success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_resigned_does_not_return() -> Result<()> {
    for is_watched in [false, true] {
        let primary = Cluster::builder(Version::V3_6).start().await?;
        let mut client = primary.client().await?;
        client.put("/app/a", "good", None).await?;
        let archive = Archive::in_directory()?;
        let syncer = if is_watched {
            archive.watch(&primary, None).await?
        } else {
            archive.attach(&primary, None, &[]).await?
        };
        let mut scene = Scene { syncer, archive, client, primary };
        let lease = scene.client.lease_grant(600, None).await?.id();
        for election in ["/app/early", "/app/late"] {
            let mut won = scene.client.campaign(election, "node", lease).await?;
            if election == "/app/late" {
                scene.delete_all().await?;
            }
            let leader = won.take_leader().context("no leader")?;
            scene.client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
        }
        scene.client.put("/other", "other", None).await?;
        scene.archive.wait_for(&scene.primary).await?;

        let shown = scene.text("history").await?;
        ensure!(shown.contains("--deletions=6") && !shown.contains("--deletions=4"), "{shown}");
        for extent in ["--deletions=4-6", "--until-revision=5"] {
            let shown = scene.text(&format!("undo {extent} --yes")).await?;
            ensure!(!shown.contains("roles"), "{shown}");
            ensure!(scene.values().await? == ["good", "other"], "{extent}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_is_noticed_after_the_prompt_and_without_the_new_primary() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut client = primary.client().await?;
    client.put("/app/a", "1", None).await?;
    let archive = Archive::in_directory()?;
    let syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    let mut scene = Scene { syncer, archive, client, primary };
    scene.client.put("/app/a", "2", None).await?;
    scene.flush().await?;
    scene.syncer.kill()?;
    let undo = format!("undo --until-revision=2 --standby-endpoints={}", standby.endpoints());
    let command = format!(
        "etcd-syncer {undo} --prefix=/app/ --stream={STREAM} --archive={} --primary-endpoints={}",
        scene.archive.url,
        scene.primary.endpoints()
    );
    let terminal = Terminal::new(scene.primary.binaries()?)?;
    let file = |name: &str| terminal.directory().join(name);
    // The input is a named pipe, not a process: `script` stops relaying output as soon as any of
    // its children exits, including one that it inherited from the shell.
    terminal.run("mkfifo typed", "").await?;
    let _undo = terminal.start(&format!("script -qfec '{command}' /dev/null <> typed"))?;
    let shows = async |text: &str| {
        let has_text =
            async || assert_contains_all(&std::fs::read_to_string(file("log"))?, &[text]);
        eventually("undo prints the text", PATIENCE, has_text).await
    };
    shows("Type yes").await?;
    report("promote", &standby, &["--yes", "--force", "--fence-primary=false"]).await?;
    std::fs::write(file("typed"), "yes\n")?;
    shows("not-the-primary").await?;

    scene.syncer = scene.archive.attach(&standby, None, &[]).await?;
    scene.archive.wait_for(&standby).await?;
    standby.kill_all()?;
    scene.run(&format!("{undo} --yes")).await?.assert_error(1, "not-the-primary")?;
    ensure!(scene.values().await? == ["2"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_warns_of_an_emptied_primary() -> Result<()> {
    let mut scene = Scene::start(Version::V3_6, &[]).await?;
    for _ in 0..20 {
        scene.client.put("/app/a", "1", None).await?;
    }
    scene.flush().await?;
    scene.syncer.kill()?;
    scene.primary.rebuild().await?;
    scene.primary.wait_ready().await?;
    let warning = scene.run("history").await?.stderr;
    assert_contains_all(&warning, &["emptied"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_writes_on_both_sides_of_a_restore_are_undone_with_one_range() -> Result<()> {
    let mut scene = Scene::start(Version::V3_6, &[]).await?;
    for (key, value) in
        [("/other", "kept"), ("/app/a", "good"), ("/app/a", "bad"), ("/other", "dropped")]
    {
        scene.client.put(key, value, None).await?;
    }
    scene.flush().await?;
    scene.syncer.kill()?;
    scene.archive.restore_into(&mut scene.primary, &["--until-revision=4"]).await?;
    scene.syncer = scene.archive.watch(&scene.primary, None).await?;
    scene.archive.wait_for(&scene.primary).await?;
    scene.client = scene.primary.client().await?;
    scene.client.put("/app/a", "worse", None).await?;
    let last = scene.archive.wait_for(&scene.primary).await?;

    let refusal = scene.run("undo --changes=4-100 --yes").await?;
    refusal.assert_error(1, "not-restorable")?;
    let hints = refusal.stderr;
    assert_contains_all(&hints, &[&format!("{},", last - 1)])?;
    scene.text(&format!("undo --changes=4-{last} --yes")).await?;
    ensure!(scene.values().await? == ["good", "kept"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_the_api_server_could_not_decode_does_not_return_silently() -> Result<()> {
    let mut scene = Scene::start(Version::V3_6, &[]).await?;
    let definition = "/app/k8s/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
    let defining = |names: &[&str]| {
        let versions = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
        json!({"apiVersion": "v1", "spec": {"versions": versions}}).to_string()
    };
    let widget = json!({"apiVersion": "example.com/v1beta1", "kind": "Widget", "metadata": {}});
    scene.client.put(definition, defining(&["v1beta1"]), None).await?;
    for (key, value) in [
        ("/app/k8s/example.com/widgets/shop/w", &*widget.to_string()),
        ("/app/k8s/secrets/shop/token", "k8s:enc:aescbc:v1:retired:data"),
        ("/app/k8s/pods/shop/p", "k8s\0damaged"),
    ] {
        scene.client.put(key, value, None).await?;
        scene.client.delete(key, None).await?;
    }
    scene.client.put(definition, defining(&["v1"]), None).await?;
    scene.flush().await?;
    let undo = "undo --deletions=4-8 --yes";
    let incomplete = scene.run(undo).await?;
    incomplete.assert_code(1)?;
    assert_contains_all(&incomplete.stdout, &["v1beta1", "served: false"])?;
    assert_contains_all(&incomplete.stderr, &["aescbc:v1:retired"])?;
    ensure!(scene.values().await?.len() == 3);
    scene.client.put(definition, defining(&["v1", "v1beta1"]), None).await?;
    scene.run(undo).await?.assert_success()?;
    ensure!(scene.values().await?.len() == 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_distrusted_members_value_is_written_only_if_the_doubt_is_accepted() -> Result<()> {
    let archive = Archive::copy_of(&format!("{}/fixtures/damaged-member", repository().display()))?;
    // The later bases are from the other members.
    archive.files("base")?.iter().skip(1).try_for_each(std::fs::remove_file)?;
    let cluster = Cluster::builder(Version::V3_6).start().await?;
    let endpoints = format!("--primary-endpoints={}", cluster.endpoints());
    let undo = ["undo", "--prefix=account", "--until-revision=2", "--yes", "--force", &endpoints];
    archive.run(&undo).await?.assert_error(1, "state-doubtful")?;
    let mut client = cluster.client().await?;
    ensure!(client.get("account", None).await?.count() == 0);
    let done = archive.json(&[&undo[..], &["--accept-doubt"]].concat()).await?;
    assert_contains_all(&done["doubt"].to_string(), &["distrusted member"])?;
    ensure!(client.get("account", None).await?.count() == 1);
    Ok(())
}
