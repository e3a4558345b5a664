//! Replaces single fields of a stored object, and keeps the bytes of all others, so that fields of
//! newer Kubernetes versions survive. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::encoding::{DecodeContext, bytes as bytes_field, decode_key, skip_field};
use serde_json::value::{RawValue, to_raw_value};

use crate::formats::{PROTOBUF, as_json, as_protobuf};

/// A field's number in protobuf, and its name in JSON.
#[derive(Clone, Copy)]
pub(crate) struct Field {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
}

/// The field of `runtime.Unknown` that contains the object.
const BODY: Field = Field { number: 2, name: "raw" };

/// The encoded fields of a message. A method returns `None` if a nested message is damaged, or if
/// two messages have different encodings.
#[derive(Clone)]
pub(crate) enum Fields {
    /// All occurrences of each field, with their tags.
    Protobuf(BTreeMap<u32, Vec<u8>>),
    Json(BTreeMap<String, Box<RawValue>>),
}

pub(crate) struct Editable {
    /// The `runtime.Unknown` around an object in protobuf.
    envelope: Option<Fields>,
    pub(crate) body: Fields,
}

impl Editable {
    /// An object in CBOR becomes JSON, which every API server reads too.
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let Some(envelope) = as_protobuf(value) else {
            let body = Fields::Json(serde_json::from_slice(&as_json(value)?).ok()?);
            return Some(Self { envelope: None, body });
        };
        let envelope = Fields::of_protobuf(envelope)?;
        Some(Self { body: envelope.message(BODY)?, envelope: Some(envelope) })
    }

    pub(crate) fn encode(&self) -> Option<Bytes> {
        let Some(mut envelope) = self.envelope.clone() else {
            return Some(self.body.encode()?.into());
        };
        envelope.set_message(BODY, &self.body)?;
        Some([PROTOBUF, &envelope.encode()?].concat().into())
    }
}

impl Fields {
    fn of_protobuf(mut message: &[u8]) -> Option<Self> {
        let mut fields = BTreeMap::<_, Vec<u8>>::new();
        while !message.is_empty() {
            let start = message;
            let (number, wire_type) = decode_key(&mut message).ok()?;
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
            fields.entry(number).or_default().extend(&start[..start.len() - message.len()]);
        }
        Some(Self::Protobuf(fields))
    }

    fn encode(&self) -> Option<Vec<u8>> {
        match self {
            Self::Protobuf(fields) => Some(fields.values().flatten().copied().collect()),
            Self::Json(fields) => serde_json::to_vec(fields).ok(),
        }
    }

    /// A nested message, which is empty if the field is absent.
    pub(crate) fn message(&self, field: Field) -> Option<Self> {
        match self {
            Self::Protobuf(fields) => {
                let mut content = Vec::new();
                if let Some(mut encoded) = fields.get(&field.number).map(Vec::as_slice) {
                    let (_, wire_type) = decode_key(&mut encoded).ok()?;
                    let context = DecodeContext::default();
                    bytes_field::merge(wire_type, &mut content, &mut encoded, context).ok()?;
                }
                Self::of_protobuf(&content)
            }
            Self::Json(fields) => {
                let text = fields.get(field.name).map_or("{}", |raw| raw.get());
                serde_json::from_str(text).ok().map(Self::Json)
            }
        }
    }

    /// `message` must have the same encoding.
    pub(crate) fn set_message(&mut self, field: Field, message: &Self) -> Option<()> {
        match message {
            Self::Protobuf(_) => self.set(field, &message.encode()?, bytes_field::encode),
            Self::Json(nested) => self.set(field, nested, |_, _, _| ()),
        }
    }

    /// Takes a field from another message, or removes the field if that message lacks it.
    pub(crate) fn copy(&mut self, field: Field, from: &Self) -> Option<()> {
        self.remove(field);
        match (self, from) {
            (Self::Protobuf(fields), Self::Protobuf(from)) => {
                fields.extend(from.get(&field.number).map(|found| (field.number, found.clone())));
            }
            (Self::Json(fields), Self::Json(from)) => {
                let found = from.get(field.name);
                fields.extend(found.map(|found| (field.name.to_owned(), found.clone())));
            }
            _ => return None,
        }
        Some(())
    }

    /// Like `copy`, for a field within the nested message `parent` of both messages.
    pub(crate) fn copy_within(&mut self, parent: Field, field: Field, from: &Self) -> Option<()> {
        let mut nested = self.message(parent)?;
        nested.copy(field, &from.message(parent)?)?;
        self.set_message(parent, &nested)
    }

    pub(crate) fn remove(&mut self, field: Field) {
        match self {
            Self::Protobuf(fields) => drop(fields.remove(&field.number)),
            Self::Json(fields) => drop(fields.remove(field.name)),
        }
    }

    /// `as_protobuf` encodes the same value, with the field's number.
    pub(crate) fn set<T: serde::Serialize + ?Sized>(
        &mut self,
        field: Field,
        value: &T,
        as_protobuf: impl FnOnce(u32, &T, &mut Vec<u8>),
    ) -> Option<()> {
        self.remove(field);
        match self {
            Self::Protobuf(fields) => {
                as_protobuf(field.number, value, fields.entry(field.number).or_default());
            }
            Self::Json(fields) => drop(fields.insert(field.name.into(), to_raw_value(value).ok()?)),
        }
        Some(())
    }
}
