//! Changes the objects of an encrypted archive as someone could who can write to the store, but
//! knows no key. `restore` and the instance must notice each change.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, NEW_KEY, PATIENCE, Syncer, Version, eventually, flush_archive, tools,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::encryption::tool;

#[derive(Clone, Copy, Debug)]
enum Content {
    FlippedByte,
    Truncated,
    OfAnotherObject,
    Decrypted,
    UnderAnotherKey,
}

const CONTENTS: [Content; 5] = [
    Content::FlippedByte,
    Content::Truncated,
    Content::OfAnotherObject,
    Content::Decrypted,
    Content::UnderAnotherKey,
];

impl Content {
    fn of(self, archive: &Archive, file: &Path, other: &Path) -> Result<Vec<u8>> {
        let mut bytes = fs::read(file)?;
        let last = bytes.len() - 1;
        let decrypt = || tool("age", &["-d", "-i", &archive.key_file], &fs::read(file)?);
        match self {
            Self::FlippedByte => bytes[last - 20] ^= 1,
            Self::Truncated => bytes.truncate(last),
            Self::OfAnotherObject => bytes = fs::read(other)?,
            Self::Decrypted => bytes = decrypt()?,
            Self::UnderAnotherKey => {
                let public = NEW_KEY.split_whitespace().find(|word| word.starts_with("age1"));
                bytes = tool("age", &["-r", public.context("no public key")?], &decrypt()?)?;
            }
        }
        Ok(bytes)
    }
}

fn name(file: &Path) -> Result<&str> {
    let name = file.file_name().and_then(|name| name.to_str());
    name.context("no name")
}

/// The name that has the right checksum for `content`.
fn renamed_for(file: &Path, content: &[u8]) -> Result<PathBuf> {
    let timeline = name(file.ancestors().nth(2).context("no timeline")?)?;
    let (fields, rest) = name(file)?.rsplit_once('-').context("no checksum")?;
    let checksum = xxh3_64_with_seed(format!("{timeline}/{fields}").as_bytes(), xxh3_64(content));
    Ok(file.with_file_name(format!("{fields}-{checksum:016x}{}", &rest[16..])))
}

fn replace(file: &Path, by: &Path, content: &[u8]) -> Result<()> {
    fs::remove_file(file)?;
    Ok(fs::write(by, content)?)
}

/// Returns segments that each have a write.
async fn record(
    archive: &Archive,
    primary: &Cluster,
    syncer: &mut Syncer,
    count: usize,
) -> Result<Vec<PathBuf>> {
    tools::require(&["age"])?;
    let has_entries = |file: &PathBuf| {
        let mut fields = name(file).unwrap_or_default().split('-');
        fields.next() != fields.next()
    };
    let mut client = primary.client().await?;
    let mut segments = Vec::new();
    while segments.len() < count {
        client.put("counter", segments.len().to_string(), None).await?;
        flush_archive(syncer, primary).await?;
        // The first segment may precede the base.
        segments = archive.files("log")?.into_iter().skip(1).filter(has_entries).collect();
    }
    Ok(segments)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_refuses_each_changed_object_even_with_a_valid_checksum() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?.encrypted()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let segments = record(&archive, &primary, &mut syncer, 2).await?;
    syncer.kill()?;
    let restore = ["restore", "restored.db", "--force"];
    for file in [&archive.files("base")?[0], &segments[0]] {
        let intact = fs::read(file)?;
        ensure!(renamed_for(file, &intact)? == *file);
        for kind in CONTENTS {
            let content = kind.of(&archive, file, &segments[1])?;
            for changed in [file.clone(), renamed_for(file, &content)?] {
                replace(file, &changed, &content)?;
                let refused = archive.run(&restore).await?;
                refused.assert_error(1, "archive-object-damaged").context(format!("{kind:?}"))?;
                assert_contains_all(&refused.stderr, &[name(&changed)?])?;
                ensure!(!archive.path("restored.db").exists());
                replace(&changed, file, &intact)?;
            }
        }
    }

    // A well-formed object of a plain archive cannot stand in for an encrypted one.
    let plain = Content::Decrypted.of(&archive, &segments[0], &segments[1])?;
    let plain_name = renamed_for(&segments[0], &plain)?.with_extension("").with_extension("");
    replace(&segments[0], &plain_name, &plain)?;
    let refused = archive.run(&restore).await?;
    refused.assert_error(1, "archive-object-missing")?;
    let stderr = refused.stderr;
    assert_contains_all(&stderr, &["without encryption", name(&plain_name)?])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_instance_reports_each_changed_object_that_it_has_already_verified() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?.encrypted()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let segments = record(&archive, &primary, &mut syncer, CONTENTS.len() + 2).await?;
    let (forged, exchanged) = segments.split_at(CONTENTS.len());

    let mut changed = Vec::new();
    for (file, kind) in forged.iter().zip(CONTENTS) {
        let content = kind.of(&archive, file, &exchanged[0])?;
        let renamed = renamed_for(file, &content)?;
        replace(file, &renamed, &content)?;
        changed.push(renamed);
    }
    let contents = [fs::read(&exchanged[1])?, fs::read(&exchanged[0])?];
    for (file, content) in exchanged.iter().zip(contents) {
        fs::write(file, content)?;
        changed.push(file.clone());
    }
    let plain = changed[0].with_extension("").with_extension("");
    fs::write(&plain, "plain")?;
    eventually("each object is reported", PATIENCE, async || {
        let reported = syncer.events("archive-unrestorable")?.concat();
        for file in &changed {
            assert_contains_all(&reported, &[name(file)?])?;
        }
        let status = syncer.status().await?["archive"].take();
        ensure!(status["lost_history"].is_string(), "{status}");
        assert_contains_all(&status["notices"].to_string(), &[name(&plain)?])
    })
    .await?;
    flush_archive(&mut syncer, &primary).await?;

    // The name of this object admits that it has another key.
    fs::copy(&changed[4], plain.with_extension("lz4.0badc0de.age"))?;
    let logged = syncer.wait_logged("archive-key-missing").await?;
    assert_contains_all(&logged, &["key 0badc0de", "1 object"])
}
