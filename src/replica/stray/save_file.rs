//! The file in which stray writes are saved before they are repaired, as one JSON object per line.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_net::service_files;
use serde_json::json;

use super::suspects::StrayWrite;

/// Nothing is appended once the file has this size. It is never rotated, because it may contain the
/// only copy of the writes.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The file's path for an instance with this data directory.
pub fn stray_file_in(data_dir: &Path) -> PathBuf {
    data_dir.join("stray-writes.jsonl")
}

/// The file's path for a command, which must not append to an instance's file. The file is created
/// only when needed.
pub fn temporary_stray_file() -> PathBuf {
    let name = format!("etcd-syncer-stray-writes-{:016x}.jsonl", fastrand::u64(..));
    tempfile::env::temp_dir().join(name)
}

/// Appends all writes durably, or none.
pub(super) fn append(path: &Path, writes: &[StrayWrite]) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).open(path)?;
    service_files::hand_over(path)?;
    let before = file.metadata()?;
    if before.len() >= FILE_BYTES_MAX {
        let full = format!("the file has reached its limit of {} MiB", FILE_BYTES_MAX >> 20);
        return Err(io::Error::other(full));
    }
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let lines: String = writes.iter().map(|write| line(write, &time)).collect();
    let written = file.write_all(lines.as_bytes());
    if let Err(error) = written.and_then(|()| file.sync_all()) {
        // A partial line would corrupt the next one.
        file.set_len(before.len())?;
        return Err(error);
    }
    match path.parent().filter(|parent| *parent != Path::new("")) {
        Some(directory) if before.len() == 0 => File::open(directory)?.sync_all(),
        Some(_) | None => Ok(()),
    }
}

fn line(write: &StrayWrite, time: &str) -> String {
    let record = json!({
        "time": time,
        "revision": (write.revision > 0).then_some(write.revision),
        "operation": write.operation(),
        "key": write.key.escaped(),
        "key_base64": base64::encode(&write.key),
        "value_base64": write.value.as_deref().map(base64::encode),
        "lease": (write.lease.0 != 0).then(|| format!("{:x}", write.lease.0)),
    });
    format!("{record}\n")
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn writes_are_appended() {
        let directory = tempfile::tempdir().unwrap();
        let path = stray_file_in(directory.path());
        append(&path, &[StrayWrite::example("a\n", 5, Some("one"))]).unwrap();
        append(&path, &[StrayWrite::example("b", 0, None)]).unwrap();

        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<Value> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let fields = ["operation", "key", "key_base64", "value_base64", "revision"];
        let shown = |line: &Value| json!(fields.map(|field| &line[field]));
        assert_eq!(shown(&lines[0]), json!(["put", "a\\n", "YQo=", "b25l", 5]));
        assert_eq!(shown(&lines[1]), json!(["delete", "b", "Yg==", null, null]));
    }

    #[test]
    fn a_full_file_is_left_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let path = stray_file_in(directory.path());
        let file = File::create(&path).unwrap();
        file.set_len(FILE_BYTES_MAX).unwrap();
        let error = append(&path, &[StrayWrite::example("a", 5, None)]).unwrap_err();
        assert_eq!(error.to_string(), "the file has reached its limit of 64 MiB");
        assert_eq!(file.metadata().unwrap().len(), FILE_BYTES_MAX);
    }
}
