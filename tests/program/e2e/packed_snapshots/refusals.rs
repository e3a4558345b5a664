//! A file that cannot be unpacked gets a clear error from every command, before any write.

use std::fmt::Write as _;

use anyhow::Result;
use etcd_syncer_harness::assert_wording_and_numbers;

use super::Backup;

struct Case {
    /// Prints the file.
    script: &'static str,
    options: &'static str,
    id: &'static str,
}

async fn assert_cases(wording: &str, cases: &[Case]) -> Result<()> {
    let backup = Backup::take().await?;
    backup.shell("gzip -k saved.db; age -e -i key -o saved.age saved.db")?;
    let mut errors = String::new();
    for Case { script, options, id } in cases {
        backup.shell(&format!("({script}) > file"))?;
        writeln!(errors, "{}", backup.assert_refused(options, id).await?)?;
    }
    assert_wording_and_numbers(wording, &errors);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_and_damaged_files_are_refused() -> Result<()> {
    let scripts = [
        "head -c -1 saved.db.gz",
        "head -c 2000000 saved.zst",
        "head -c 2000000 saved.age",
        "python3 -m zipfile -c one.zip saved.db; head -c 2000000 one.zip",
        "python3 -c 'import sys, zlib; sys.stdout.buffer.write(zlib.compress(open(\"saved.db\", \
         \"rb\").read())[:-1])'",
        "head -c -8 saved.db.gz; printf 12345678",
    ];
    let options = "--archive-key-file=key";
    let cases = scripts.map(|script| Case { script, options, id: "snapshot-unpacking-failed" });
    assert_cases("packed-snapshot-damaged", &cases).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_formats_and_ambiguous_zip_files_are_refused() -> Result<()> {
    let case = |id, script| Case { script, options: "", id };
    let cases = [
        case("zip-several-snapshots", "python3 -m zipfile -c z saved.db saved.db.gz; cat z"),
        case("zip-no-snapshot", "python3 -m zipfile -c z key; cat z"),
        case("database-compressed", "tar -c saved.db"),
        case("database-compressed", "tar -cz saved.db"),
        case("database-compressed", "lz4 -c saved.db"),
        case("database-compressed", r"printf '\3757zXZ\0'"),
        case("database-compressed", "printf BZh9"),
        case("database-compressed", "gzip -c saved.db.gz | gzip | gzip"),
    ];
    etcd_syncer_harness::tools::require(&["lz4"])?;
    assert_cases("packed-snapshot-unsupported", &cases).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_or_wrong_key_is_named_without_a_secret() -> Result<()> {
    let case = |id, options| Case { script: "cat saved.age", options, id };
    let cases = [
        case("snapshot-key-missing", ""),
        case("snapshot-key-wrong", "--archive-key-file=other-key"),
        case("snapshot-key-unusable", "--archive-key-file=absent"),
        Case {
            script: "age-keygen -y key > public; cat saved.age",
            ..case("snapshot-key-unusable", "--archive-key-file=public")
        },
        Case {
            // age reads a passphrase only from a terminal, so this is a header without content.
            script: "printf 'age-encryption.org/v1\\n-> scrypt %s 18\\n%s\\n--- %s\\n%016d' \
                     $(for n in 22 43 43; do printf %0${n}d | tr 0 A; echo; done)",
            ..case("snapshot-needs-passphrase", "--archive-key-file=key")
        },
    ];
    assert_cases("packed-snapshot-keys", &cases).await
}
