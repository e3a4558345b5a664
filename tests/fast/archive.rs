//! Reads the stored archive in `fixtures/archive`, intact and with each object damaged, and tests the
//! archive's usage errors.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcd_syncer_archive::read::{Reader, Selection, aftermath};
use etcd_syncer_archive::{Location, Store, Target};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{Archive, NEW_KEY, OLD_KEY, STREAM};
use etcd_syncer_history::undo::{Revert, Reverted};
use etcd_syncer_model::pipeline::resolve::Password;
use etcd_syncer_model::snapshot::{self, DbFile};
use serde_json::{Value, json};

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/archive");

const LINKED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/linked-archive");
const WATCHED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/watched-archive");
const OUTRUN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/outrun-log");
const POLLED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/polled-users");
const HASHED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/hashed-passwords");
const LONG_TERM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/long-term-archive");
const DAMAGED_MEMBER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/damaged-member");
const ENCRYPTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/encrypted-archive");

fn copy_of_fixture() -> Result<Archive> {
    Archive::copy_of(FIXTURE)
}

/// Compares the restored file with etcd's own response, and deletes the file.
fn assert_restored(archive: &Archive) -> Result<()> {
    let contents = assert_has_keys(archive, &format!("{FIXTURE}/keys.json"))?;
    ensure!(contents.auth.users().contains_key("alice"));
    Ok(())
}

pub(super) fn assert_has_keys(archive: &Archive, response: &str) -> Result<snapshot::Contents> {
    let expected: Value = serde_json::from_slice(&fs::read(response)?)?;
    let file = DbFile::open(&archive.path("restored.db"))?;
    let contents = snapshot::read(&file)?;
    let mut keys = Vec::new();
    for key in contents.keys.iter() {
        let mut found = json!({
            "key": BASE64_STANDARD.encode(key.key),
            "value": BASE64_STANDARD.encode(snapshot::value(&file, key.value)?),
            "create_revision": key.created, "mod_revision": key.modified, "version": key.version,
        });
        if key.lease.0 != 0 {
            found["lease"] = json!(key.lease);
        }
        keys.push(found);
    }
    ensure!(expected["kvs"] == json!(keys), "{keys:?}");
    fs::remove_file(archive.path("restored.db"))?;
    Ok(contents)
}

fn name(file: &Path) -> Result<&str> {
    file.file_name().and_then(|name| name.to_str()).context("no name")
}

#[tokio::test]
async fn the_stored_archive_restores_from_each_base() -> Result<()> {
    let archive = copy_of_fixture()?;
    ensure!(archive.json(&["archive", "--verify"]).await?["ranges"][0]["bases"] == 2);
    for base in archive.files("base")?.iter().rev() {
        archive.text(&["restore", "restored.db"]).await?;
        assert_restored(&archive)?;
        fs::remove_file(base)?;
    }
    archive.run(&["restore", "restored.db"]).await?.assert_error(1, "archive-empty")
}

#[tokio::test]
async fn a_mistyped_directory_or_timeline_is_named() -> Result<()> {
    let archive = copy_of_fixture()?;
    let listing = archive.json(&["archive"]).await?;
    let timeline = listing["ranges"][0]["timeline"].as_str();
    let refused = archive.run(&["archive", "--timeline=a-b"]).await?;
    refused.assert_error(1, "timeline-unknown")?;
    let text = refused.stderr;
    assert_contains_all(&text, &[timeline.context("no timeline")?])?;
    fs::rename(archive.path("store"), archive.path("moved"))?;
    let refused = archive.run(&["archive"]).await?;
    refused.assert_error(1, "archive-not-found")?;
    assert_contains_all(&refused.stderr, &["/store", STREAM])
}

#[tokio::test]
async fn a_damaged_or_foreign_object_is_named_and_never_restored() -> Result<()> {
    let archive = copy_of_fixture()?;
    let files = [archive.files("base")?, archive.files("log")?].concat();
    for (place, file) in files.iter().enumerate() {
        let intact = fs::read(file)?;
        let other = fs::read(&files[(place + 1) % files.len()])?;
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        for content in [&flipped[..], &intact[..intact.len() - 1], &[], &other] {
            fs::write(file, content)?;
            let verified = archive.run(&["archive", "--verify"]).await?;
            ensure!(verified.code == Some(1), "{file:?}: {verified:?}");
            assert_contains_all(&verified.stdout, &[name(file)?])?;
            let restored = archive.run(&["restore", "restored.db"]).await?;
            if restored.is_success() {
                assert_restored(&archive)?;
                continue;
            }
            restored.assert_error(1, "archive-object-damaged")?;
            assert_contains_all(&restored.stderr, &[name(file)?])?;
            ensure!(!archive.path("restored.db").exists());
        }
        fs::write(file, intact)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_damaged_object_does_not_hide_the_deletions_after_the_next_base() -> Result<()> {
    for (kind, place) in [("base", 0), ("log", 2)] {
        let archive = copy_of_fixture()?;
        let file = &archive.files(kind)?[place];
        fs::write(file, "damaged")?;
        let args = ["history", "--since=2026-01-01T00:00:00Z", "--prefix=app/7"];
        let output = archive.run(&args).await?;
        output.assert_code(1)?;
        assert_contains_all(&output.stderr, &[name(file)?])?;
        let undo = "undo --deletions=29";
        assert_contains_all(&output.stdout, &[undo])?;
    }
    Ok(())
}

#[tokio::test]
async fn a_missing_segment_is_not_taken_for_the_end() -> Result<()> {
    let archive = copy_of_fixture()?;
    let log = archive.files("log")?;
    fs::remove_file(&log[3])?;
    let listing = archive.json(&["archive"]).await?;
    ensure!(
        listing["gaps"][0]["until"] == listing["ranges"][1]["from"]
            && listing["gaps"][0].is_object()
    );
    archive.run(&["archive", "--verify"]).await?.assert_code(1)?;
    fs::remove_file(&archive.files("base")?[1])?;
    let refused = archive.run(&["restore", "restored.db"]).await?;
    refused.assert_error(1, "archive-object-missing")?;
    let text = refused.stderr;
    assert_contains_all(&text, &[name(&log[4])?])?;
    let suggested = text.split_whitespace().last().context("no hint")?;
    archive.text(&["restore", "restored.db", suggested]).await.map(drop)
}

#[tokio::test]
async fn unusable_options_are_refused_without_quoting_a_secret() -> Result<()> {
    let archive = copy_of_fixture()?;
    fs::write(archive.path("locked.age"), b"age-encryption.org/v1\n-> scrypt\n\xff\xfe")?;
    for (line, fact) in [
        ("run --source=watch --primary-endpoints=URL --include-prefix=a", "all keys"),
        ("run --zookeeper-servers=127.0.0.1:1 --standby-endpoints=URL", "not ZooKeeper"),
        ("run --advertise-peer-url=URL --primary-peer-urls=URL", "--primary-endpoints"),
        ("run --advertise-peer-url=URL --primary-endpoints=URL --include-prefix=a", "all keys"),
        ("run --advertise-peer-url=URL --primary-endpoints=URL --replica-peer-urls=URL0", "lock"),
        ("run --archive-retention=0s", "at least"),
        ("run --archive-keep=12m", "monthly="),
        ("run --source=watch --primary-endpoints=URL --archive-keep=daily=1,daily=2", "once"),
        ("archive --archive=s3://id:hunter2@bucket?endpoint=URL", "credentials"),
        ("archive --archive=s3://bucket?endpoint=URL&key=hunter2", "unknown parameter"),
        ("archive --archive=file://relative/path", "file:///"),
        ("archive --archive=az://box?endpoint=URL", "?account="),
        ("archive --archive=az://box?endpoint=URL&sig=hunter2", "account"),
        ("archive --archive-key-file=AGE-SECRET-KEY-hunter2", "not a path"),
        ("archive --archive-key-file=/dev/null", "no key"),
        ("archive --archive-key-file=/dev/zero", "too large"),
        ("archive --archive-key-file=locked.age", "passphrase"),
        ("restore out.db --until-time=14:05", "offset from UTC"),
        ("undo --until-time=5m", "--prefix"),
        ("undo --until-time=5m --prefix=", "empty"),
        ("undo --prefix=a", "--until-time"),
        ("undo --prefix=a --deletions=9-7", "earlier revision"),
        ("undo --prefix=a --changes=FIRST-LAST", "120-135"),
        ("undo --prefix=a --changes=7 --until-time=5m", "--until-time"),
    ] {
        let line = line.replace("URL", "http://127.0.0.1:1");
        let output = archive.run(&line.split(' ').collect::<Vec<_>>()).await?;
        let text = output.stderr;
        ensure!(output.code == Some(64) && text.contains(fact), "{line}: {text}");
        ensure!(!text.contains("hunter2"), "{text}");
    }
    Ok(())
}

#[tokio::test]
async fn the_stored_links_separate_a_successor_from_an_emptied_cluster() -> Result<()> {
    let archive = Archive::copy_of(LINKED)?;
    let listing = archive.json(&["archive", "--verify"]).await?;
    let timeline = |place: usize| &listing["ranges"][place]["timeline"];
    ensure!(listing["ranges"][1]["predecessor"] == *timeline(0), "{listing}");
    ensure!(listing["latest"] == json!([timeline(1), timeline(2)]), "{listing}");
    ensure!(listing["stopped_at"] == listing["ranges"][2]["until"], "{listing}");
    archive.run(&["restore", "none.db"]).await?.assert_error(1, "timeline-ambiguous")?;
    // Without notes, as in an archive of version 0.3.0, the clock decides.
    fs::remove_dir_all(archive.path(&format!("store/{STREAM}/v2")))?;
    assert_warns(&archive, &["restore", "restored.db"], "choose with --timeline").await
}

#[tokio::test]
async fn a_stored_watch_continues_its_log() -> Result<()> {
    let archive = Archive::copy_of(WATCHED)?;
    let listing = archive.json(&["archive", "--verify"]).await?;
    let ranges = &listing["ranges"];
    ensure!(
        ranges[1]["feed"] == "events" && ranges[1]["group"] == ranges[0]["timeline"],
        "{listing}"
    );
    ensure!(listing["gaps"] == json!([]), "{listing}");
    ensure!(archive.listed_revisions().await? == [3, 4, 5, 6]);
    let printed = archive.text(&["restore", "restored.db", "--until-revision=4"]).await?;
    assert_contains_all(&printed, &["may have been taken later"])?;
    assert_has_keys(&archive, &format!("{WATCHED}/missed.json"))?;
    archive.text(&["restore", "restored.db"]).await?;
    let contents = assert_has_keys(&archive, &format!("{WATCHED}/latest.json"))?;
    ensure!(contents.leases.iter().map(|lease| lease.ttl).eq([600, 600]));
    let position = fs::read(format!("{WATCHED}/watch-position.json"))?;
    let position: etcd_syncer_archive::write::WatchPosition = serde_json::from_slice(&position)?;
    ensure!(ranges[1]["timeline"] == position.timeline.to_string() && position.revision.0 == 6);
    Ok(())
}

#[tokio::test]
async fn the_end_of_a_log_does_not_pass_for_that_of_an_unreadable_watch() -> Result<()> {
    let archive = Archive::copy_of(OUTRUN)?;
    let store = Store::open(&Location::parse(&archive.url).unwrap(), STREAM).unwrap();
    let catalog = store.list().await?;
    let ranges = catalog.ranges();
    let base = archive.path(&format!("store/{STREAM}/v3/{}", ranges[1].first));
    ensure!(ranges[0].revision_bound() > ranges[1].revision_bound());
    fs::write(&base, "damaged")?;
    archive.run(&["restore", "restored.db"]).await?.assert_error(1, "archive-object-damaged")?;
    fs::remove_file(&base)?;
    archive.run(&["restore", "restored.db"]).await?.assert_error(1, "archive-object-missing")?;
    archive.run(&["archive", "--verify"]).await?.assert_code(1)
}

#[tokio::test]
async fn stored_users_and_leases_replace_those_of_the_base() -> Result<()> {
    let archive = Archive::copy_of(POLLED)?;
    archive.text(&["restore", "restored.db"]).await?;
    let contents = snapshot::read(DbFile::open(&archive.path("restored.db"))?)?;
    ensure!(contents.leases.iter().map(|lease| lease.ttl).eq([700]));
    let restored = contents.auth;
    ensure!(restored.users().keys().eq(["added", "certified"]));
    ensure!(restored == snapshot::auth(DbFile::open(&Path::new(POLLED).join("latest.db"))?)?);
    Ok(())
}

async fn assert_warns(archive: &Archive, args: &[&str], warning: &str) -> Result<()> {
    let output = archive.run(args).await?;
    output.assert_success()?;
    let text = output.stderr;
    assert_contains_all(&text.split_whitespace().collect::<Vec<_>>().join(" "), &[warning])
}

#[tokio::test]
async fn the_other_base_stands_in_for_a_damaged_or_lost_one() -> Result<()> {
    let archive = copy_of_fixture()?;
    fs::write(&archive.files("base")?[1], "damaged")?;
    assert_warns(&archive, &["restore", "restored.db"], "trying an earlier base").await?;
    assert_restored(&archive)?;
    let archive = copy_of_fixture()?;
    fs::remove_file(&archive.files("base")?[0])?;
    assert_warns(&archive, &["archive", "--verify"], "has lost its base").await
}

#[tokio::test]
async fn an_undo_knows_of_a_gap_after_its_range() -> Result<()> {
    let archive = copy_of_fixture()?;
    fs::remove_file(&archive.files("log")?[3])?;
    let store = Store::open(&Location::parse(&archive.url).unwrap(), STREAM).unwrap();
    let reader = Reader::open(store, None, None).await?;
    let revision = Revision(reader.catalog.ranges()[0].first.content.revision.0 + 1);
    let mut revert = Revert::new(Reverted::Changes, revision);
    let all = Selection::new(&[], &[]).unwrap();
    let start = Target::Revision(Revision(revision.0 - 1));
    let read = aftermath(&reader, &all, start, revision, None, &mut revert).await?;
    assert_contains_all(&format!("{:?}", read.problems), &["has a gap"])
}

#[tokio::test]
async fn a_long_term_base_is_listed_offered_and_restored_even_without_a_log() -> Result<()> {
    let archive = Archive::copy_of(LONG_TERM)?;
    let listing = archive.json(&["archive", "--verify"]).await?;
    ensure!(listing["gaps"] == json!([]), "{listing}");
    let time = listing["points"][0]["time"].as_str().context("no point")?;
    let next = listing["ranges"][0]["from"].as_str().context("no range")?;
    assert_contains_all(&archive.text(&["archive"]).await?, &[&format!("long-term   {time}")])?;
    let between = etcd_syncer_base::time::Timestamp::parse(time).unwrap().0 + 1;
    let between = format!("--until-time={}", etcd_syncer_base::time::Timestamp(between));
    let refused = archive.run(&["restore", "restored.db", &between]).await?;
    refused.assert_error(1, "not-restorable")?;
    assert_contains_all(&refused.stderr, &[time, next, "long-term"])?;
    let history = archive.text(&["history", &format!("--since={time}")]).await?;
    assert_contains_all(&history, &["long-term bases"])?;
    fs::remove_dir_all(archive.path(&format!("store/{STREAM}/v1")))?;
    for target in [&format!("--until-time={time}"), "--until-revision=2"] {
        archive.text(&["restore", "restored.db", target]).await?;
        assert_has_keys(&archive, &format!("{LONG_TERM}/keys.json"))?;
    }
    Ok(())
}

#[tokio::test]
async fn commands_say_how_old_the_archive_is_and_how_to_reach_further_back() -> Result<()> {
    let archive = copy_of_fixture()?;
    for args in [&["archive", "--verify"][..], &["restore", "restored.db"]] {
        assert_contains_all(&archive.text(args).await?, &["WARNING", " old."])?;
    }
    assert_contains_all(&archive.text(&["history", "--since=1s"]).await?, &["--since"])
}

#[tokio::test]
async fn the_stored_encrypted_archive_needs_each_key_only_for_its_own_objects() -> Result<()> {
    let archive = Archive::copy_of(ENCRYPTED)?.encrypted()?;
    archive.run(&["restore", "restored.db"]).await?.assert_error(1, "archive-key-missing")?;
    let earlier = ["restore", "earlier.db", "--until-revision=3"];
    assert_warns(&archive, &earlier, "does not contain key").await?;

    archive.set_keys(&[NEW_KEY, OLD_KEY])?;
    archive.text(&["archive", "--verify"]).await?;
    archive.text(&["restore", "restored.db"]).await?;
    assert_has_keys(&archive, &format!("{ENCRYPTED}/keys.json"))?;

    fs::remove_dir_all(archive.path(&format!("store/{STREAM}/v1")))?;
    let long_term = ["restore", "restored.db", "--until-revision=2"];
    archive.text(&long_term).await?;
    let listing = archive.text(&["archive"]).await?;
    assert_contains_all(&listing, &["is needed for 1 object", "is needed for no object"])
}

#[tokio::test]
async fn the_verdicts_about_a_damaged_member_are_read() -> Result<()> {
    let archive = Archive::copy_of(DAMAGED_MEMBER)?;
    let restored = archive.run(&["restore", "restored.db"]).await?;
    restored.assert_success()?;
    ensure!(!restored.stderr.contains("may be wrong"), "{restored:?}");
    assert_has_keys(&archive, &format!("{DAMAGED_MEMBER}/keys.json"))?;
    let location = Location::parse(&archive.url).map_err(anyhow::Error::msg)?;
    let store = Store::open(&location, STREAM).map_err(anyhow::Error::msg)?;
    ensure!(store.distrusted_members().await?.len() == 1);

    // The archive as it was before the other members' bases.
    for base in archive.files("base")? {
        if !base.to_string_lossy().contains("-first-") {
            fs::remove_file(base)?;
        }
    }
    for command in [["show", "account"], ["restore", "distrusted.db"]] {
        let refused = archive.run(&command).await?;
        refused.assert_error(1, "state-doubtful")?;
        assert_contains_all(&refused.stderr, &["no other member has confirmed", "--accept-doubt"])?;
        ensure!(refused.stdout.is_empty() && !archive.path("distrusted.db").exists());
        let accepted = archive.run(&[&command[..], &["--accept-doubt", "--json"]].concat()).await?;
        accepted.assert_success()?;
        assert_contains_all(&accepted.stderr, &["may be wrong"])?;
        assert_contains_all(&accepted.json()?["doubt"].to_string(), &["distrusted member"])?;
    }
    Ok(())
}

#[tokio::test]
async fn the_hashes_in_a_log_of_etcd_3_4_become_the_users_passwords() -> Result<()> {
    let archive = Archive::copy_of(HASHED)?;
    let printed = archive.text(&["restore", "restored.db"]).await?;
    ensure!(!printed.contains("RESTART"), "auth is disabled, but: {printed}");
    let contents = snapshot::read(&DbFile::open(&archive.path("restored.db"))?)?;
    for name in ["added", "changed"] {
        let user = contents.auth.users().get(name).context(name)?;
        let Password::Hash(hash) = &user.password else {
            anyhow::bail!("{name} has no hash");
        };
        let hash = std::str::from_utf8(hash.expose())?;
        ensure!(bcrypt::verify(format!("password-of-{name}"), hash)?, "{name}");
    }
    Ok(())
}
