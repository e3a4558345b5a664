//! `fixtures/kubernetes` has values as an API server stored them, and kubectl's output for each.

use std::path::Path;

use serde_json::{Value, json};

use super::Decoded;
use crate::{Category, Controllers, DeletionMark, Namespace, differs_only_in_status};

struct Sample {
    stored: Vec<u8>,
    from_kubectl: Value,
}

fn samples() -> Vec<Sample> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fixtures/kubernetes");
    let mut paths = Vec::from_iter(directory.read_dir().unwrap().map(|it| it.unwrap().path()));
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "stored"));
    paths.sort();
    assert!(paths.len() >= 5, "{paths:?}");
    let samples = paths.iter().map(|path| {
        let from_kubectl = std::fs::read(path.with_extension("json")).unwrap();
        Sample {
            stored: std::fs::read(path).unwrap(),
            from_kubectl: serde_json::from_slice(&from_kubectl).unwrap(),
        }
    });
    samples.collect()
}

fn shown(value: &[u8]) -> Value {
    serde_saphyr::from_str(&Decoded::of(value).unwrap().to_yaml().unwrap()).unwrap()
}

fn in_field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::bytes::encode(number, &content.to_vec(), &mut field);
    field
}

fn stored(api_version: &str, kind: &str, body: &[u8]) -> Vec<u8> {
    let type_meta = [in_field(1, api_version.as_bytes()), in_field(2, kind.as_bytes())].concat();
    [b"k8s\0".to_vec(), in_field(1, &type_meta), in_field(2, body)].concat()
}

#[test]
fn stored_objects_are_shown_as_by_kubectl() {
    for sample in samples() {
        assert_eq!(shown(&sample.stored), sample.from_kubectl);
        assert_eq!(Decoded::of(&sample.stored).unwrap().note, None);
    }
}

#[test]
fn the_fields_that_decide_are_read_from_real_objects() {
    let shop = Namespace::parse("shop").unwrap();
    for sample in samples() {
        let (directory, expected) = match sample.from_kubectl["kind"].as_str().unwrap() {
            "Pod" => ("pods/shop", Category::Rebuilt),
            "Job" => ("jobs/shop", Category::Data),
            "PersistentVolume" => ("persistentvolumes", Category::Data),
            "CustomResourceDefinition" => continue,
            _ => ("others/shop", Category::Data),
        };
        let key = format!("/registry/{directory}/name").into_bytes();
        assert_eq!(Category::of(&key, &sample.stored), expected, "{directory}");
        assert!(shop.contains(&key, &sample.stored), "{directory}");
    }
}

#[test]
fn the_renewal_of_a_real_lease_is_read() {
    let states = |now| samples().into_iter().filter_map(move |it| Controllers::of(&it.stored, now));
    assert!(states(1_767_225_609.0).eq([Controllers::Running]));
    assert_eq!(states(1_767_225_610.0).count(), 0);
}

#[test]
fn an_unknown_field_or_kind_is_shown_by_numbers_with_a_note() {
    let body = [in_field(1, &in_field(1, b"name")), in_field(99, b"new")].concat();
    for kind in ["ConfigMap", "Unheard"] {
        let value = stored("v1", kind, &body);
        let expected =
            json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "name"}, "#99": ["new"]});
        assert_eq!(shown(&value), expected);
        assert!(Decoded::of(&value).unwrap().note.unwrap().contains("by their numbers"));
    }
}

#[test]
fn an_unreadable_value_gets_a_note() {
    let deep_json = format!(r#"{{"apiVersion":{}"#, "[".repeat(1 << 20));
    let deep_cbor = [&b"\xd9\xd9\xf7"[..], &[0x81; 1 << 20]].concat();
    for (value, expected) in [
        (&b"k8s:enc:aescbc:v1:key\x1b:secret"[..], r#""aescbc:v1:key\u{1b}""#),
        (b"k8s\0\x12\x09\x0a", "damaged"),
        (deep_json.as_bytes(), "too deeply nested"),
        (&deep_cbor, "too deeply nested"),
    ] {
        let decoded = Decoded::of(value).unwrap();
        assert_eq!(decoded.to_yaml(), None);
        assert!(decoded.note.unwrap().contains(expected), "{expected}");
    }
    assert!(Decoded::of(b"plain").is_none());
}

#[test]
fn cbor_keeps_its_numbers() {
    let cbor = b"\xd9\xd9\xf7\xa4\x41a\x21\x41b\xf9\x3e\x00\x41c\xf5\x41d\x81\x41x";
    assert_eq!(shown(cbor), json!({"a": -2, "b": 1.5, "c": true, "d": ["x"]}));
}

#[test]
fn text_survives_yaml_without_control_characters() {
    let texts = ["yes", "1.0", "010", "", " a", "a: b", "a\n", " a\n\nb\n\n", "\x1b[2J\n\u{9b}"];
    for text in texts {
        let object = json!({"apiVersion": "v1", "data": {text: text}, "list": [text]});
        let value = object.to_string().into_bytes();
        let yaml = Decoded::of(&value).unwrap().to_yaml().unwrap();
        assert!(!yaml.contains(|c: char| c.is_control() && c != '\n'), "{yaml}");
        assert_eq!(shown(&value), object);
    }
}

#[test]
fn only_a_text_that_starts_with_a_tab_is_quoted_for_kubectl() {
    let data = json!({"a": "\tx\ny", "b": ["\n\tx"], "c": "x\n\ty\n"});
    let object = json!({"apiVersion": "v1", "data": data});
    let value = object.to_string().into_bytes();
    let yaml = Decoded::of(&value).unwrap().to_yaml().unwrap();
    for expected in [r#"a: "\tx\ny""#, r#"- "\n\tx""#, "c: |\n"] {
        assert!(yaml.contains(expected), "{yaml}");
    }
    assert_eq!(shown(&value), object);
}

#[test]
fn a_change_of_the_status_alone_is_recognised() {
    let object = |label: u8, status: u8| {
        let metadata = json!({"labels": {"a": label}, "managedFields": [status]});
        let object = json!({"apiVersion": "v1", "metadata": metadata, "status": status});
        object.to_string().into_bytes()
    };
    assert!(differs_only_in_status(&object(1, 1), &object(1, 2)));
    assert!(!differs_only_in_status(&object(1, 1), &object(2, 2)));
    assert!(!differs_only_in_status(b"k8s:enc:a", b"k8s:enc:a"));
    assert!(!differs_only_in_status(b"a", b"a"));
}

fn damage(value: &mut Vec<u8>, random: &mut fastrand::Rng) {
    let place = random.usize(3..value.len());
    match random.u8(..8) {
        0 => value.truncate(place + 1),
        1 => value.insert(place, random.u8(..)),
        2 => value[place] ^= 1 << random.u8(..8),
        _ => value[place] = random.u8(..),
    }
}

#[test]
fn a_damaged_value_yields_an_object_or_a_note_and_no_control_character() {
    let samples = samples();
    let shop = Namespace::parse("shop").unwrap();
    let mut readable = 0;
    for seed in 0..4000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut value = random.choice(&samples).unwrap().stored.clone();
        for _ in 0..random.u8(1..6) {
            damage(&mut value, &mut random);
        }
        // These must not panic either.
        for key in [&b"/r/pods/shop/a"[..], b"/r/jobs/shop/a", b"/r/persistentvolumes/a"] {
            let _results = (Category::of(key, &value), shop.contains(key, &value));
        }
        let _mark = DeletionMark::of(&value);
        let Some(decoded) = Decoded::of(&value) else {
            continue;
        };
        let yaml = decoded.to_yaml();
        readable += usize::from(yaml.is_some());
        let text = yaml.or(decoded.note).unwrap();
        let is_harmful = |c: char| c.is_control() && !"\n\t".contains(c);
        assert!(!text.contains(is_harmful), "seed {seed}: {text:?}");
    }
    assert!((1000..3900).contains(&readable), "{readable}");
}
