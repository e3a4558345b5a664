//! Errors for a file that is unreadable or not a valid bbolt database.

use std::io;

use etcd_syncer_base::text::{Message, ToMessage, message};

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum BboltError {
    Read {
        offset: u64,
        bytes: usize,
        why: io::Error,
    },
    /// The meta pages are missing, damaged or unsupported.
    Meta(Message),
    Truncated {
        need: u64,
        have: u64,
    },
    Page {
        page: u64,
        flaw: String,
    },
}

impl ToMessage for BboltError {
    fn to_message(&self) -> Message {
        match self {
            Self::Read { offset, bytes, why } => {
                message!["cannot read {bytes} bytes at offset {offset} of the database: {why}"]
            }
            Self::Meta(why) => why.clone(),
            Self::Truncated { need, have } => message![
                "the file is truncated: it has {have} bytes, but the database needs {need}",
                hint = "download it again"
            ],
            Self::Page { page, flaw } => message![
                "page {page}: {flaw}; the file is damaged, or was copied while etcd was writing to \
                 it"
            ],
        }
    }
}

pub(super) fn damaged(page: u64, flaw: impl Into<String>) -> BboltError {
    BboltError::Page { page, flaw: flaw.into() }
}
