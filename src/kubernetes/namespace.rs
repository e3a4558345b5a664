//! Selects a namespace, its objects, and the volumes of its claims. Pure.

use crate::formats::{ENCRYPTED, may_be_object};
use crate::key_layout::{is_namespace, is_volume, part_from_end};
use crate::object::{Object, claim_of};

const NAME_BYTES_MAX: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace(String);

impl Namespace {
    pub fn parse(name: &str) -> Result<Self, &'static str> {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
            Ok(Self(name.to_owned()))
        } else {
            Err("the name of a namespace has 1 to 63 lower-case letters, digits and hyphens")
        }
    }

    pub fn name(&self) -> &str {
        &self.0
    }

    /// True for the key of the Namespace object itself.
    pub fn is_stored_at(&self, key: &[u8]) -> bool {
        is_namespace(key) && part_from_end(key, 0) == Some(self.0.as_bytes())
    }

    /// False if the key alone shows that [`Self::contains`] is false.
    pub fn may_contain(&self, key: &[u8]) -> bool {
        self.is_directory_of(key) || self.is_stored_at(key) || is_volume(key)
    }

    fn is_directory_of(&self, key: &[u8]) -> bool {
        part_from_end(key, 1) == Some(self.0.as_bytes())
    }

    /// A cluster-wide resource can have the namespace's name too, so a readable value decides.
    pub fn contains(&self, key: &[u8], value: &[u8]) -> bool {
        if !self.may_contain(key) || !may_be_object(value) {
            return false;
        }
        if value.starts_with(ENCRYPTED) {
            return self.is_directory_of(key) || self.is_stored_at(key);
        }
        match Object::parse(key, value).as_ref().map(Object::namespace) {
            Some("") if is_volume(key) => {
                claim_of(value).is_some_and(|claim| claim.namespace == self.0)
            }
            Some("") => self.is_stored_at(key),
            Some(namespace) => namespace == self.0,
            None => self.is_directory_of(key),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Namespace;

    #[test]
    fn a_namespace_has_its_own_objects_and_volumes_under_any_prefix() {
        let shop = Namespace::parse("shop").unwrap();
        for (path, namespace, claimed_in, expected) in [
            ("namespaces/shop", "", "", true),
            ("namespaces/shop-2", "", "", false),
            ("pods/shop/web", "shop", "", true),
            ("example.com/widgets/shop/w", "shop", "", true),
            ("pods/namespaces/shop", "namespaces", "", false),
            ("example.com/shop/cluster-wide", "", "", false),
            ("example.com/shop/other/w", "other", "", false),
            ("persistentvolumes/a", "", "shop", true),
            ("persistentvolumes/b", "", "other", false),
        ] {
            let object = json!({
                "apiVersion": "v1", "kind": "K", "metadata": {"namespace": namespace},
                "spec": {"claimRef": {"namespace": claimed_in}},
            });
            for prefix in ["/registry", "/kubernetes.io"] {
                let key = format!("{prefix}/{path}");
                let found = shop.contains(key.as_bytes(), object.to_string().as_bytes());
                assert_eq!(found, expected, "{key}");
            }
        }
        assert!(shop.contains(b"/registry/secrets/shop/token", b"k8s:enc:"));
        assert!(!shop.contains(b"/app/shop/price", b"12"));
        assert!(Namespace::parse("shop/*").is_err());
    }
}
