//! Recognises the formats in which a Kubernetes API server stores its objects. Only the value is
//! examined, because an API server can use any `--etcd-prefix`. Pure.
//!
//! # Source
//! The serializers of `k8s.io/apimachinery`, and the transformers of `k8s.io/apiserver`.

use std::borrow::Cow;

use chrono::DateTime;
use etcd_syncer_base::etcd::base64;
use itertools::Itertools as _;
use minicbor::Decoder;
use minicbor::data::Type;
use serde_json::{Map, Value};

pub(crate) const PROTOBUF: &[u8] = b"k8s\0";
pub(crate) const ENCRYPTED: &[u8] = b"k8s:enc:";
const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// The limit of serde_json, which parses the result.
const DEPTH_MAX: u8 = 128;

/// The `runtime.Unknown` of an object that is stored as protobuf.
pub fn as_protobuf(value: &[u8]) -> Option<&[u8]> {
    value.strip_prefix(PROTOBUF)
}

/// May be true for similar values.
pub fn may_be_object(value: &[u8]) -> bool {
    if value.starts_with(b"{") {
        return String::from_utf8_lossy(value).contains(r#""apiVersion""#);
    }
    [PROTOBUF, CBOR, ENCRYPTED].iter().any(|prefix| value.starts_with(prefix))
}

/// The provider and the name of the key, such as `aescbc:v1:key1`, if the value is encrypted.
pub fn encryption_key_of(value: &[u8]) -> Option<String> {
    let fields = value.strip_prefix(ENCRYPTED)?.split(|byte| *byte == b':');
    let name = |count| fields.clone().take(count).map(String::from_utf8_lossy).join(":");
    // k3s ends the name of a key with a time, which has two or three more colons.
    let has_time = |name: &String| {
        let mut starts = name.match_indices('-').map(|(place, _)| place + 1);
        starts.any(|start| DateTime::parse_from_rfc3339(&name[start..]).is_ok())
    };
    let short = name(3);
    let ends_with_hour = matches!(short.as_bytes(), [.., b'T', _, _]);
    let long = ends_with_hour.then(|| [5, 6].map(name).into_iter().find(has_time));
    Some(long.flatten().unwrap_or(short))
}

/// An object that is stored as JSON or CBOR. `None` also for damaged or too deeply nested CBOR.
pub fn as_json(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    let Some(cbor) = value.strip_prefix(CBOR) else {
        return value.starts_with(b"{").then_some(Cow::Borrowed(value));
    };
    let json = convert(&mut Decoder::new(cbor), DEPTH_MAX)?;
    Some(Cow::Owned(json.to_string().into_bytes()))
}

/// The API server writes text as byte strings, tags only binary data, and gives every map and array
/// a length.
fn convert(decoder: &mut Decoder<'_>, depth: u8) -> Option<Value> {
    let kind = decoder.datatype().ok()?;
    let inner_depth = depth.checked_sub(1)?;
    if kind == Type::Bytes {
        Some(String::from_utf8_lossy(decoder.bytes().ok()?).into())
    } else if kind == Type::String {
        Some(decoder.str().ok()?.into())
    } else if kind == Type::Array {
        let length = decoder.array().ok()??;
        (0..length).map(|_| convert(decoder, inner_depth)).collect()
    } else if kind == Type::Map {
        let mut fields = Map::new();
        for _ in 0..decoder.map().ok()?? {
            let name = convert(decoder, 1)?.as_str()?.to_owned();
            fields.insert(name, convert(decoder, inner_depth)?);
        }
        Some(fields.into())
    } else if kind == Type::Tag {
        decoder.tag().ok()?;
        Some(base64::encode(decoder.bytes().ok()?).into())
    } else if kind == Type::Bool {
        Some(decoder.bool().ok()?.into())
    } else if kind == Type::Null {
        decoder.null().ok().map(|()| Value::Null)
    } else if matches!(kind, Type::F16 | Type::F32 | Type::F64) {
        Some(decoder.f64().ok()?.into())
    } else {
        Some(decoder.i64().ok()?.into())
    }
}
