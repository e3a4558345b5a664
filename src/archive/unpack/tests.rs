//! Tests unpacking at every length of a file, and at the limit. The program's tests use real
//! snapshots, packed by the real tools.

use std::io::{Cursor, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use etcd_syncer_model::snapshot::bbolt::PageSource as _;
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::*;
use crate::encryption::tests::{NEW, OLD};

const SUPPORTED: [Packing; 5] =
    [Packing::Age, Packing::Gzip, Packing::Zip, Packing::Zlib, Packing::Zstd];

fn key_file(read: fn(&Path) -> Result<String, Message>) -> KeyFile {
    KeyFile::open("key".into(), read).unwrap()
}

/// Starts like a database, and continues with zeros.
fn content(bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes];
    content[16..20].copy_from_slice(&0xed0c_daed_u32.to_le_bytes());
    content
}

fn pack(packing: Packing, content: &[u8]) -> Vec<u8> {
    match packing {
        Packing::Age => {
            let key = key_file(|_| Ok(OLD.to_owned())).keys().encrypting;
            let mut encoder = key.encrypt(Vec::new()).unwrap();
            encoder.write_all(content).unwrap();
            encoder.finish().unwrap()
        }
        Packing::Gzip => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(content).unwrap();
            encoder.finish().unwrap()
        }
        Packing::Zlib => {
            let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(content).unwrap();
            encoder.finish().unwrap()
        }
        Packing::Zip => {
            let mut encoder = ZipWriter::new(Cursor::new(Vec::new()));
            encoder.start_file("snapshot", SimpleFileOptions::default()).unwrap();
            encoder.write_all(content).unwrap();
            encoder.finish().unwrap().into_inner()
        }
        Packing::Zstd => zstd::encode_all(content, 1).unwrap(),
        Packing::Bzip2 | Packing::Lz4 | Packing::Tar | Packing::Xz => unreachable!(),
    }
}

/// The key that decrypts is the second in its file.
fn unpack_within(bytes_max: u64, packed: &[u8]) -> Result<DbFile, Message> {
    let file = tempfile::tempfile().unwrap();
    file.write_all_at(packed, 0).unwrap();
    let key = SnapshotKey::File(key_file(|_| Ok(format!("{NEW}{OLD}"))));
    let destination =
        Destination { packed: Path::new("packed"), scratch: Scratch::of_command(), bytes_max };
    unpack(file, Packing::of(packed).unwrap(), &key, &destination)
}

fn unpacked(packed: &[u8]) -> Result<Vec<u8>, Message> {
    let file = unpack_within(UNPACKED_BYTES_MAX, packed)?;
    let mut bytes = vec![0; usize::try_from(file.size()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    Ok(bytes)
}

#[test]
fn a_file_that_is_cut_anywhere_is_an_error() {
    for packing in SUPPORTED {
        let packed = pack(packing, &content(600));
        for length in (0..packed.len()).filter(|length| Packing::of(&packed[..*length]).is_some()) {
            let result = unpacked(&packed[..length]);
            let is_refused =
                result.as_ref().is_err_and(|error| error.id() == Some("snapshot-unpacking-failed"));
            assert!(is_refused, "{packing:?}, {length} of {} bytes: {result:?}", packed.len());
        }
    }
}

#[test]
fn the_limit_is_exact_in_every_format() {
    for packing in SUPPORTED {
        let packed = pack(packing, &content(3 << 20));
        assert_eq!(unpack_within(3 << 20, &packed).unwrap().size(), 3 << 20);
        let result = unpack_within((3 << 20) - 1, &packed);
        assert_eq!(result.unwrap_err().id(), Some("snapshot-too-large"), "{packing:?}");
    }
}

#[test]
fn any_format_may_enclose_any_other() {
    let content = content(600);
    for outer in SUPPORTED {
        for inner in SUPPORTED {
            let packed = pack(outer, &pack(inner, &content));
            assert_eq!(unpacked(&packed).unwrap(), content, "{inner:?} in {outer:?}");
        }
    }
}

#[test]
fn the_number_of_layers_is_limited() {
    let content = content(600);
    let deepest = (0..LAYERS_MAX).fold(content.clone(), |inner, _| pack(Packing::Gzip, &inner));
    assert_eq!(unpacked(&deepest).unwrap(), content);
    let result = unpacked(&pack(Packing::Gzip, &deepest));
    assert!(result.unwrap_err().contains("has more than 3 layers"));
}

#[test]
fn other_content_is_refused_by_its_first_bytes() {
    let dump = b"INSERT INTO orders VALUES (1);\n".repeat(100_000);
    for packing in [Packing::Age, Packing::Gzip, Packing::Zlib, Packing::Zstd] {
        let error = unpack_within(0, &pack(packing, &dump)).unwrap_err();
        assert!(error.contains("not a bbolt database"), "{packing:?}: {error}");
    }
}

#[test]
fn the_header_and_the_lines_of_age_are_limited() {
    let stanza = format!("-> other {0}\n{0}\n", "A".repeat(43));
    let header = format!("age-encryption.org/v1\n{}", stanza.repeat(3_000));
    let line = format!("-----BEGIN AGE ENCRYPTED FILE-----\n{}", "A".repeat(2 << 20));
    for packed in [header, line] {
        let error = unpacked(packed.as_bytes()).unwrap_err();
        assert!(error.contains("does not end within 64 KiB"), "{error}");
    }
}

#[test]
fn a_pipe_is_read_like_a_file() {
    let content = content(600);
    for sent in [content.clone(), pack(Packing::Gzip, &content)] {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(&sent).unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        assert_eq!(open_snapshot(Path::new(&path), &SnapshotKey::NotSet).unwrap().size(), 600);
    }
}

#[test]
fn concatenated_streams_are_one_file() {
    for packing in [Packing::Gzip, Packing::Zstd] {
        let packed = [pack(packing, &content(600)), pack(packing, b"rest")].concat();
        assert_eq!(unpacked(&packed).unwrap(), [&content(600)[..], b"rest"].concat());
    }
}

#[test]
fn zeros_are_read_back_from_a_file_without_a_name() {
    let mut content = content(4 << 20);
    content[(2 << 20) + 1] = 1;
    let packed = pack(Packing::Zstd, &content);
    assert!(unpacked(&packed).unwrap() == content);
    let file = unpack_within(UNPACKED_BYTES_MAX, &packed).unwrap().clone_file().unwrap();
    assert_eq!(file.metadata().unwrap().nlink(), 0);
}
