//! Replaces single fields of a stored object, and keeps the bytes of all others, so that fields of
//! newer Kubernetes versions survive. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::encoding::{DecodeContext, bytes as bytes_field, decode_key, int64, skip_field, string};
use serde_json::value::{RawValue, to_raw_value};

use crate::formats::{PROTOBUF, as_json, as_protobuf};

/// A field's number in protobuf, and its name in JSON.
#[derive(Clone, Copy)]
pub(crate) struct Field {
    number: u32,
    name: &'static str,
}

impl Field {
    pub(crate) const fn new(number: u32, name: &'static str) -> Self {
        Self { number, name }
    }
}

/// The field of `runtime.Unknown` that contains the object.
const BODY: Field = Field::new(2, "raw");

/// The encoded fields of a message. A method returns `None` if a nested message is damaged, or if
/// two messages have different encodings.
#[derive(Clone)]
pub(crate) enum Fields {
    /// All occurrences of each field, with their tags.
    Protobuf(BTreeMap<u32, Vec<u8>>),
    Json(BTreeMap<String, Box<RawValue>>),
}

#[derive(Clone)]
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

    pub(crate) fn has_encoding_of(&self, other: &Self) -> bool {
        self.envelope.is_some() == other.envelope.is_some()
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

    pub(crate) fn set_message(&mut self, field: Field, message: &Self) -> Option<()> {
        match (self, message) {
            (Self::Protobuf(fields), Self::Protobuf(_)) => {
                let mut encoded = Vec::new();
                bytes_field::encode(field.number, &message.encode()?, &mut encoded);
                fields.insert(field.number, encoded);
            }
            (Self::Json(fields), Self::Json(nested)) => {
                fields.insert(field.name.to_owned(), to_raw_value(nested).ok()?);
            }
            _ => return None,
        }
        Some(())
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

    /// Like `copy`, for fields within the nested message `parent` of both messages.
    pub(crate) fn copy_within(
        &mut self,
        parent: Field,
        fields: &[Field],
        from: &Self,
    ) -> Option<()> {
        let mut nested = self.message(parent)?;
        let from = from.message(parent)?;
        for field in fields {
            nested.copy(*field, &from)?;
        }
        self.set_message(parent, &nested)
    }

    pub(crate) fn remove(&mut self, field: Field) {
        match self {
            Self::Protobuf(fields) => drop(fields.remove(&field.number)),
            Self::Json(fields) => drop(fields.remove(field.name)),
        }
    }

    pub(crate) fn set_number(&mut self, field: Field, number: i64) -> Option<()> {
        self.set(field, &number, |encoded| int64::encode(field.number, &number, encoded))
    }

    pub(crate) fn set_texts(&mut self, field: Field, texts: &[String]) -> Option<()> {
        if texts.is_empty() {
            self.remove(field);
            return Some(());
        }
        self.set(field, &texts, |encoded| string::encode_repeated(field.number, texts, encoded))
    }

    pub(crate) fn set_map(&mut self, field: Field, map: &BTreeMap<String, String>) -> Option<()> {
        if map.is_empty() {
            self.remove(field);
            return Some(());
        }
        self.set(field, map, |encoded| {
            for (name, value) in map {
                let mut entry = Vec::new();
                string::encode(1, name, &mut entry);
                string::encode(2, value, &mut entry);
                bytes_field::encode(field.number, &entry, encoded);
            }
        })
    }

    fn set(
        &mut self,
        field: Field,
        as_json: &impl serde::Serialize,
        as_protobuf: impl FnOnce(&mut Vec<u8>),
    ) -> Option<()> {
        match self {
            Self::Protobuf(fields) => {
                let mut encoded = Vec::new();
                as_protobuf(&mut encoded);
                fields.insert(field.number, encoded);
            }
            Self::Json(fields) => {
                fields.insert(field.name.to_owned(), to_raw_value(as_json).ok()?);
            }
        }
        Some(())
    }
}
