//! Selects a namespace, its objects, the volumes of its claims, and the other objects of its Helm
//! releases. Pure.

use crate::effects::Volume;
use crate::formats::{ENCRYPTED, may_be_object};
use crate::key_layout::{is_namespace, part_from_end, resource_of};
use crate::object::Object;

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

    /// False if the key alone shows that [`Self::contains`] is false. That spares reading the most
    /// frequent writes, which belong to no release.
    pub fn may_contain(&self, key: &[u8]) -> bool {
        self.is_directory_of(key)
            || self.is_stored_at(key)
            || !matches!(resource_of(key), b"events" | b"leases" | b"pods" | b"replicasets")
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
        let Some(object) = Object::parse(value) else {
            return self.is_directory_of(key);
        };
        object.namespace() == self.0
            || object.namespace().is_empty() && self.is_stored_at(key)
            || object.release_namespace() == Some(&self.0)
            || Volume::parse(key, value).is_some_and(|volume| volume.claim_namespace == self.0)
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
        for (release, expected) in [("shop", true), ("other", false)] {
            let metadata = json!({"annotations": {"meta.helm.sh/release-namespace": release}});
            let role = json!({"apiVersion": "v1", "kind": "K", "metadata": metadata}).to_string();
            assert_eq!(shop.contains(b"/registry/clusterroles/web", role.as_bytes()), expected);
        }
        assert!(shop.contains(b"/registry/secrets/shop/token", b"k8s:enc:"));
        assert!(!shop.contains(b"/app/shop/price", b"12"));
        assert!(Namespace::parse("shop/*").is_err());
    }
}
