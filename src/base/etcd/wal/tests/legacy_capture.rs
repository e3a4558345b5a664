//! Tests of reading an older release's capture file: intact, truncated and corrupted.

use std::path::Path;

use crate::etcd::version::Version;
use crate::etcd::wal::{Directory, Wal, WalEnd, WalError, locate};

const LOG: &[u8] = include_bytes!(concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../fixtures/released/61993ad/stored/captured.log"
));

struct File(tempfile::NamedTempFile);

impl File {
    fn new() -> Self {
        Self(tempfile::NamedTempFile::new().unwrap())
    }

    fn read(&self, bytes: &[u8]) -> Result<Wal<Directory>, WalError> {
        std::fs::write(self.0.path(), bytes).unwrap();
        Wal::open(locate(self.0.path())?)
    }
}

/// The indexes of all entries in the log.
fn indexes(wal: &Wal<Directory>) -> Vec<u64> {
    let entries = wal.all_entries().map(|entry| entry.unwrap().index);
    entries.collect()
}

#[test]
fn legacy_capture_is_read_like_a_wal() {
    let file = File::new();
    let wal = file.read(LOG).unwrap();
    let first = wal.first();
    let last = wal.last().unwrap().0;
    assert!(indexes(&wal).into_iter().eq(first.0..=last.0));
    assert!(last.0 > first.0 + 20, "{first} to {last}");
    assert_eq!((wal.commit(), wal.end()), (last, &WalEnd::Clean));
    let releases = [first, last].map(|index| wal.etcd_version_at(index));
    let upgraded = [Version::new(3, 5, 33), Version::new(3, 6, 14)];
    assert_eq!(releases, upgraded.map(Some));
}

#[test]
fn truncated_capture_yields_a_prefix_of_the_entries() {
    let file = File::new();
    let whole = indexes(&file.read(LOG).unwrap());
    let mut longest = 0;
    for length in 0..LOG.len() {
        let Ok(wal) = file.read(&LOG[..length]) else {
            assert_eq!(longest, 0, "cut at {length}");
            continue;
        };
        let held = indexes(&wal);
        assert!(held.len() >= longest && whole.starts_with(&held));
        longest = held.len();
    }
    assert_eq!(longest, whole.len() - 1);
}

/// A power loss leaves zeros where a sector was not written.
#[test]
fn zeroed_last_sector_is_a_torn_write() {
    let file = File::new();
    let whole = indexes(&file.read(LOG).unwrap());
    let last = (LOG.len() - 1) / 512 * 512;
    let mut lacking = LOG.to_vec();
    lacking[last..].fill(0);
    let wal = file.read(&lacking).unwrap();
    assert!(matches!(wal.end(), WalEnd::Torn { .. }), "{:?}", wal.end());
    assert!(whole.starts_with(&indexes(&wal)));
    lacking[last..].copy_from_slice(&LOG[last..]);
    lacking[512..1024].fill(0);
    assert!(file.read(&lacking).is_err(), "frames follow");
}

#[test]
fn any_changed_byte_outside_the_padding_is_detected() {
    let file = File::new();
    let whole = indexes(&file.read(LOG).unwrap());
    for at in 0..LOG.len() {
        let mut changed = LOG.to_vec();
        changed[at] ^= 0x41;
        // Only a change in the padding goes undetected.
        if let Ok(wal) = file.read(&changed) {
            assert_eq!((changed[at], indexes(&wal)), (0x41, whole.clone()), "{at}");
        }
    }
}

#[test]
fn unrelated_file_is_rejected() {
    for other in [&b""[..], b"etcdsyn", b"something else"] {
        let error = File::new().read(other).unwrap_err();
        assert!(matches!(error, WalError::NoFiles { .. }), "{error}");
    }
    assert!(locate(Path::new("/nowhere")).is_err());
}
