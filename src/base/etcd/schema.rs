//! Detects unknown protobuf fields in raft messages and log entries. Pure.
//!
//! Generated types silently drop unknown fields, but a field added by a newer etcd may change the
//! effect of a message. Messages are therefore checked before decoding, against tables generated
//! from `proto/`.

use super::wire::{Wire, WireError, WireFields};

/// The fields of a message.
#[derive(Debug)]
pub struct Schema(&'static [Field]);

/// A field's number, name and type.
type Field = (u64, &'static str, Form);

#[derive(Clone, Copy, Debug)]
enum Form {
    Number,
    /// The decoder would truncate a larger value.
    Uint32,
    /// A repeated number, packed or not.
    Numbers,
    Bytes,
    /// Must be UTF-8, which etcd checks only since 3.7.
    Text,
    Message(&'static Schema),
}

/// What was stripped from a request before decoding. Any client can send such parts, and members
/// copy them into the raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StrippedParts {
    /// Fields that no known etcd version defines, and that those versions ignore.
    pub fields: bool,
    /// Strings that are not UTF-8, such as a name that cannot exist in the standby.
    pub text: bool,
}

/// Why a message cannot be decoded without loss. Never quotes its content.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// `path` is the dotted path of the enclosing message.
    #[error("unknown field {number} in {path}")]
    UnknownField { path: String, number: u64 },
    #[error("field {number} in {path} has the wrong wire type")]
    WrongType { path: String, number: u64 },
    #[error("{path} cannot be read: {flaw}")]
    Malformed { path: String, flaw: WireError },
    #[error("messages are nested more than {DEPTH_MAX} deep")]
    TooDeep,
}

/// Maximum nesting depth; each level of a Txn counts twice. etcd accepts 129 levels unless
/// `--max-txn-ops` is raised. Recursion to this depth must fit a thread's stack.
pub const DEPTH_MAX: usize = 300;

include!(concat!(env!("OUT_DIR"), "/schema.rs"));

impl Schema {
    /// Checks every field of a message, which errors call `name`. There is no depth limit, so the
    /// schema must be shallow. Malformed data anywhere takes precedence over an unknown field,
    /// because it does not indicate a newer etcd version.
    pub fn check(&self, name: &str, bytes: &[u8]) -> Result<(), SchemaError> {
        let mut walk = Walk::of(name);
        walk.check(self, bytes)?;
        walk.unknown.map_or(Ok(()), Err)
    }

    /// Returns the request without the parts that members ignore, or None if it has none. Fails on
    /// malformed data, and on an unknown top-level field, which no client can cause.
    pub fn strip_ignored(
        &self,
        name: &str,
        bytes: &[u8],
    ) -> Result<(Option<Vec<u8>>, StrippedParts), SchemaError> {
        let mut walk = Walk::of(name);
        let sifted = walk.strip_ignored(self, bytes)?;
        Ok((sifted, walk.left_out))
    }
}

struct Walk<'a> {
    path: Vec<&'a str>,
    unknown: Option<SchemaError>,
    left_out: StrippedParts,
}

impl<'a> Walk<'a> {
    fn of(name: &'a str) -> Self {
        Self { path: vec![name], unknown: None, left_out: StrippedParts::default() }
    }

    fn check(&mut self, schema: &Schema, bytes: &[u8]) -> Result<(), SchemaError> {
        let mut fields = WireFields::of(bytes);
        loop {
            match self.next(schema, &mut fields) {
                Ok(None) => return Ok(()),
                Ok(Some(((_, name, Form::Message(inner)), Wire::Delimited(bytes)))) => {
                    self.path.push(name);
                    self.check(inner, bytes)?;
                    self.path.pop();
                }
                Ok(Some(_)) => {}
                Err(unknown @ SchemaError::UnknownField { .. }) => {
                    self.unknown.get_or_insert(unknown);
                }
                Err(finding) => return Err(finding),
            }
        }
    }

    /// Members encode unknown fields after all known ones, so everything from the first unknown
    /// field to the end of the message is stripped.
    fn strip_ignored(
        &mut self,
        schema: &Schema,
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>, SchemaError> {
        if self.path.len() > DEPTH_MAX {
            return Err(SchemaError::TooDeep);
        }
        let mut sifted: Option<Vec<u8>> = None;
        let mut fields = WireFields::of(bytes);
        loop {
            let (before, rest) = bytes.split_at(bytes.len() - fields.rest_bytes());
            let changed = match self.next(schema, &mut fields) {
                Ok(None) => return Ok(sifted),
                Ok(Some(((number, name, Form::Message(inner)), Wire::Delimited(bytes)))) => {
                    self.path.push(name);
                    let inner = self.strip_ignored(inner, bytes)?;
                    self.path.pop();
                    inner.map(|inner| delimited(*number, &inner))
                }
                Ok(Some(((_, _, Form::Text), Wire::Delimited(text))))
                    if std::str::from_utf8(text).is_err() =>
                {
                    self.left_out.text = true;
                    Some(Vec::new())
                }
                Ok(Some(_)) => None,
                // Members cannot decode a truncated message either.
                Err(damage @ SchemaError::Malformed { flaw: WireError::Truncated, .. }) => {
                    return Err(damage);
                }
                Err(finding) if self.path.len() == 1 => return Err(finding),
                Err(_) => {
                    self.left_out.fields = true;
                    return Ok(sifted.or_else(|| Some(before.to_vec())));
                }
            };
            if let Some(changed) = changed {
                let sifted = sifted.get_or_insert_with(|| before.to_vec());
                sifted.extend(changed);
            } else if let Some(sifted) = &mut sifted {
                let (field, _) = rest.split_at(rest.len() - fields.rest_bytes());
                sifted.extend(field);
            }
        }
    }

    fn next<'b>(
        &self,
        schema: &Schema,
        fields: &mut WireFields<'b>,
    ) -> Result<Option<(&'static Field, Wire<'b>)>, SchemaError> {
        let malformed = |flaw| SchemaError::Malformed { path: self.path.join("."), flaw };
        let Some((number, wire)) = fields.next_field().map_err(malformed)? else {
            return Ok(None);
        };
        let Some(field) = schema.0.iter().find(|(known, ..)| *known == number) else {
            let path = self.path.join(".");
            return Err(SchemaError::UnknownField { path, number });
        };
        let (_, _, form) = field;
        match (form, wire) {
            (Form::Uint32, Wire::Varint(value)) if u32::try_from(value).is_ok() => {}
            (Form::Number | Form::Numbers, Wire::Varint(_))
            | (Form::Bytes | Form::Text | Form::Message(_), Wire::Delimited(_)) => {}
            (Form::Numbers, Wire::Delimited(packed)) => {
                WireFields::numbers(packed).map_err(malformed)?;
            }
            (Form::Number | Form::Uint32, Wire::Delimited(_))
            | (Form::Uint32 | Form::Bytes | Form::Text | Form::Message(_), Wire::Varint(_))
            | (_, Wire::Fixed) => {
                let path = self.path.join(".");
                return Err(SchemaError::WrongType { path, number });
            }
        }
        Ok(Some((field, wire)))
    }
}

/// Encodes `message` as the length-delimited field `number`.
fn delimited(number: u64, message: &[u8]) -> Vec<u8> {
    let mut field = Vec::with_capacity(message.len() + 16);
    prost::encoding::encode_varint(number << 3 | 2, &mut field);
    prost::encoding::encode_varint(message.len() as u64, &mut field);
    field.extend(message);
    field
}
