//! Converts a protobuf message to the JSON that an API server would make of it. Pure.
//!
//! A field that the table does not describe is kept under its number, so an outdated table loses
//! nothing. Such a field is never decoded further, so the table limits the depth.

use chrono::{DateTime, SecondsFormat};
use etcd_syncer_base::etcd::base64;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Map, Value};

use super::fields::{self, Field, Fields, Shape};

/// In case a later table has a message that contains itself.
const DEPTH_MAX: usize = 64;

#[derive(Clone, Copy)]
enum Wire<'a> {
    Number(i64),
    Bytes(&'a [u8]),
}

#[derive(Clone, Copy)]
struct WireField<'a> {
    number: u32,
    content: Wire<'a>,
}

/// `None` if the message is damaged.
fn split(mut message: &[u8]) -> Option<Vec<WireField<'_>>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let content = match wire_type {
            WireType::Varint => Wire::Number(decode_varint(&mut message).ok()?.cast_signed()),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                Wire::Bytes(message.split_off(..length)?)
            }
            WireType::ThirtyTwoBit => Wire::Bytes(message.split_off(..4)?),
            WireType::SixtyFourBit => Wire::Bytes(message.split_off(..8)?),
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        fields.push(WireField { number, content });
    }
    Some(fields)
}

fn find<'a>(fields: &[WireField<'a>], number: u32) -> Option<Wire<'a>> {
    let field = fields.iter().rfind(|field| field.number == number)?;
    Some(field.content)
}

impl<'a> Wire<'a> {
    fn number(self) -> Option<i64> {
        match self {
            Self::Number(number) => Some(number),
            Self::Bytes(_) => None,
        }
    }

    fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Self::Number(_) => None,
            Self::Bytes(bytes) => Some(bytes),
        }
    }

    fn text(self) -> Option<String> {
        Some(String::from_utf8_lossy(self.bytes()?).into_owned())
    }

    fn fields(self) -> Option<Vec<WireField<'a>>> {
        split(self.bytes()?)
    }

    fn of_unknown_type(self) -> Value {
        match self {
            Self::Number(number) => number.into(),
            Self::Bytes(bytes) => match str::from_utf8(bytes) {
                Ok(text) if !text.contains(char::is_control) => text.into(),
                Ok(_) | Err(_) => base64::encode(bytes).into(),
            },
        }
    }
}

#[derive(Default)]
pub(super) struct Converter {
    pub(super) has_unknown_fields: bool,
    depth: usize,
}

impl Converter {
    /// `None` if the message is damaged.
    pub(super) fn message(&mut self, known: &Fields, bytes: &[u8]) -> Option<Map<String, Value>> {
        let mut object = Map::new();
        for WireField { number, content } in split(bytes)? {
            let field = known.get(&number);
            if field.and_then(|field| self.add(&mut object, field, content)).is_none() {
                self.has_unknown_fields = true;
                append(&mut object, &format!("#{number}"), content.of_unknown_type());
            }
        }
        Some(object)
    }

    /// `None` if the content does not have the field's type.
    fn add(
        &mut self,
        object: &mut Map<String, Value>,
        field: &Field,
        content: Wire<'_>,
    ) -> Option<()> {
        match field.shape {
            Shape::One | Shape::OmitEmpty => {
                let value = self.value(field.type_name, content)?;
                let is_empty = value == "" || value == 0 || value == false;
                let is_omitted = value.is_null() || is_empty && field.shape == Shape::OmitEmpty;
                if !is_omitted {
                    object.insert(field.name.to_owned(), value);
                }
            }
            Shape::Inline => object.append(self.value(field.type_name, content)?.as_object_mut()?),
            Shape::List => append(object, field.name, self.value(field.type_name, content)?),
            Shape::Map => {
                let entry = content.fields()?;
                let key = find(&entry, 1)?.text()?;
                let value = find(&entry, 2).unwrap_or(Wire::Bytes(&[]));
                let value = self.value(field.type_name, value)?;
                let map = object.entry(field.name).or_insert_with(|| Map::new().into());
                map.as_object_mut()?.insert(key, value);
            }
        }
        Some(())
    }

    fn value(&mut self, type_name: &str, content: Wire<'_>) -> Option<Value> {
        Some(match type_name {
            "string" => content.text()?.into(),
            "bytes" => base64::encode(content.bytes()?).into(),
            "bool" => (content.number()? != 0).into(),
            "int" => content.number()?.into(),
            "time" => time(&content.fields()?, SecondsFormat::Secs)?,
            "microtime" => time(&content.fields()?, SecondsFormat::Micros)?,
            "quantity" => find(&content.fields()?, 1)?.text()?.into(),
            "intorstring" => int_or_string(&content.fields()?)?,
            "strings" => {
                let items = content.fields()?.into_iter();
                items.map(|item| item.content.text()).collect::<Option<_>>()?
            }
            "json" => match find(&content.fields()?, 1) {
                Some(json) => serde_json::from_slice(json.bytes()?).ok()?,
                None => Value::Null,
            },
            message => {
                let known = fields::of_message(message).filter(|_| self.depth < DEPTH_MAX)?;
                let bytes = content.bytes()?;
                self.depth += 1;
                let object = self.message(known, bytes);
                self.depth -= 1;
                object?.into()
            }
        })
    }
}

fn append(object: &mut Map<String, Value>, name: &str, value: Value) {
    match object.get_mut(name).and_then(Value::as_array_mut) {
        Some(list) => list.push(value),
        None => drop(object.insert(name.to_owned(), vec![value].into())),
    }
}

/// An unset time is an empty message.
fn time(fields: &[WireField<'_>], precision: SecondsFormat) -> Option<Value> {
    let Some(seconds) = find(fields, 1) else {
        return Some(Value::Null);
    };
    let nanoseconds = find(fields, 2).map_or(Some(0), Wire::number)?;
    let time = DateTime::from_timestamp(seconds.number()?, u32::try_from(nanoseconds).ok()?)?;
    Some(time.to_rfc3339_opts(precision, true).into())
}

fn int_or_string(fields: &[WireField<'_>]) -> Option<Value> {
    let is_string = find(fields, 1)?.number()? != 0;
    Some(if is_string {
        find(fields, 3)?.text()?.into()
    } else {
        find(fields, 2)?.number()?.into()
    })
}
