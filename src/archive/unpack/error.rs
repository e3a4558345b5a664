//! Why a snapshot file cannot be unpacked, and what its owner can do. Pure.

use std::io::{self, ErrorKind};
use std::path::Path;

use etcd_syncer_base::text::{Message, ToMessage as _, message, printable};
use etcd_syncer_model::snapshot::{FileError, Packing};

use super::LAYERS_MAX;

const NAMES_SHOWN: usize = 3;

#[derive(Debug)]
pub(super) enum UnpackError {
    Unsupported(Packing),
    UnsupportedInside { outer: Packing, inner: Packing },
    Undecodable { packing: Packing, why: io::Error },
    TooLarge { bytes_max: u64 },
    TooManyLayers,
    NoSnapshotInZip,
    SeveralSnapshots { quoted_names: Vec<String> },
    KeyMissing,
    KeyUnusable(Message),
    WrongKey,
    Passphrase,
    Scratch(Message),
}

impl UnpackError {
    pub(super) fn describe(self, path: &Path) -> Message {
        let file = path.display();
        match self {
            Self::Unsupported(packing) => {
                FileError::Compressed { path: path.to_owned(), packing }.to_message()
            }
            Self::UnsupportedInside { outer, inner } => message![
                format!("{file} has the format {} inside {}", inner.name(), outer.name()),
                hint = format!("unpack it with {}, and pass the snapshot", inner.name())
            ]
            .with_id("database-compressed"),
            Self::Undecodable { packing, why } => undecodable(path, packing, &why),
            Self::TooLarge { bytes_max } => message![
                format!("{file} unpacks to more than the limit of {} GiB", bytes_max >> 30),
                hint = "if the snapshot is that large, unpack it yourself, and pass the result"
            ]
            .with_id("snapshot-too-large"),
            Self::TooManyLayers => message![
                "{file} has more than {LAYERS_MAX} layers of compression or encryption",
                hint = "unpack it yourself, and pass the snapshot"
            ]
            .with_id("database-compressed"),
            Self::NoSnapshotInZip => {
                message!["the zip file {file} contains no etcd snapshot"].with_id("zip-no-snapshot")
            }
            Self::SeveralSnapshots { quoted_names } => several_snapshots(path, &quoted_names),
            Self::KeyMissing => message![
                "{file} is encrypted with age",
                hint = "set --archive-key-file to the file with its secret key"
            ]
            .with_id("snapshot-key-missing"),
            Self::KeyUnusable(why) => {
                message!["{file} is encrypted with age: ", why].with_id("snapshot-key-unusable")
            }
            Self::WrongKey => message![
                "no key in --archive-key-file decrypts {file}",
                hint = "pass the file with the secret key for which the snapshot was encrypted"
            ]
            .with_id("snapshot-key-wrong"),
            Self::Passphrase => message![
                "{file} is encrypted with a passphrase",
                hint = "decrypt it with age, and pass the result"
            ]
            .with_id("snapshot-needs-passphrase"),
            Self::Scratch(why) => message!["cannot unpack {file}: ", why],
        }
    }
}

fn undecodable(path: &Path, packing: Packing, why: &io::Error) -> Message {
    let file = path.display();
    let format = packing.name();
    let text = if why.kind() == ErrorKind::UnexpectedEof {
        message!["the {format} data in {file} is truncated", hint = "copy or download it again"]
    } else {
        message![
            format!("cannot unpack the {format} data in {file}: {}", printable(&why.to_string())),
            hint = "the file may be truncated or damaged, so copy or download it again",
            hint = "if another program can unpack it, pass the result"
        ]
    };
    text.with_id("snapshot-unpacking-failed")
}

fn several_snapshots(path: &Path, quoted_names: &[String]) -> Message {
    let count = quoted_names.len();
    let shown = quoted_names[..count.min(NAMES_SHOWN)].join(", ");
    message![
        format!("the zip file {} has {count} possible snapshots, such as {shown}", path.display()),
        hint = "extract the one that you need, and pass it"
    ]
    .with_id("zip-several-snapshots")
}
