//! Converts the two kinds that an API server still stores in a version which it no longer serves.
//! Pure.
//!
//! # Source
//! The conversions in `pkg/apis/apiextensions` of `k8s.io/apiextensions-apiserver`.

use serde_json::{Map, Value};

type Fields = Map<String, Value>;

/// The fields that v1beta1 has once if all versions agree, and their names within a version.
const SHARED_FIELDS: [[&str; 2]; 4] = [
    ["validation", "schema"],
    ["subresources", "subresources"],
    ["additionalPrinterColumns", "additionalPrinterColumns"],
    ["selectableFields", "selectableFields"],
];

pub(super) fn convert(object: &mut Fields) {
    let served = match object.get("apiVersion").and_then(Value::as_str) {
        Some("apiextensions.k8s.io/v1beta1") => {
            if let Some(Value::Object(spec)) = object.get_mut("spec") {
                convert_definition(spec);
            }
            "apiextensions.k8s.io/v1"
        }
        Some("apiregistration.k8s.io/v1beta1") => "apiregistration.k8s.io/v1",
        Some(_) | None => return,
    };
    object.insert("apiVersion".to_owned(), served.into());
}

fn objects_in<'a>(
    parent: &'a mut Fields,
    list: &str,
) -> impl Iterator<Item = &'a mut Fields> + use<'a> {
    let items = parent.get_mut(list).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter_map(Value::as_object_mut)
}

fn convert_definition(spec: &mut Fields) {
    spec.remove("version");
    spec.retain(|name, value| name != "preserveUnknownFields" || *value == true);
    for [shared, own] in SHARED_FIELDS {
        if let Some(value) = spec.remove(shared) {
            for version in objects_in(spec, "versions") {
                version.insert(own.to_owned(), value.clone());
            }
        }
    }
    for version in objects_in(spec, "versions") {
        for column in objects_in(version, "additionalPrinterColumns") {
            if let Some(path) = column.remove("JSONPath") {
                column.insert("jsonPath".to_owned(), path);
            }
        }
    }
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion")
        && let Some(client) = conversion.remove("webhookClientConfig")
    {
        let mut webhook = Fields::from_iter([("clientConfig".to_owned(), client)]);
        webhook.extend(conversion.remove_entry("conversionReviewVersions"));
        conversion.insert("webhook".to_owned(), webhook.into());
    }
}
