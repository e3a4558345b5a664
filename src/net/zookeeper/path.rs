//! Validates and combines ZooKeeper node paths, and translates them to and from a chroot. Pure.

use bytes::Bytes;

/// Validates a path as ZooKeeper's `PathUtils.validatePath` does, but drops a trailing slash.
pub fn parse(text: &str) -> Result<Bytes, &'static str> {
    let Some(rest) = text.strip_prefix('/') else {
        return Err("a path must start with a slash, such as /dubbo");
    };
    if rest.is_empty() {
        return Ok(Bytes::from_static(b"/"));
    }
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    if rest.split('/').any(|name| matches!(name, "" | "." | "..")) {
        return Err("a path must not have an empty, . or .. component");
    }
    let is_reserved = |c| matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    if rest.chars().any(|c| c.is_control() || is_reserved(c)) {
        return Err("the path contains a character that ZooKeeper does not allow");
    }
    Ok(format!("/{rest}").into())
}

pub fn child(parent: &[u8], name: &[u8]) -> Bytes {
    let parent = parent.strip_suffix(b"/").unwrap_or(parent);
    [parent, b"/", name].concat().into()
}

/// `None` for `/` and its children.
pub fn parent(path: &[u8]) -> Option<&[u8]> {
    let slash = path.iter().rposition(|byte| *byte == b'/')?;
    (slash > 0).then(|| &path[..slash])
}

/// True for the root itself and for each node below it.
pub fn is_within(root: &[u8], path: &[u8]) -> bool {
    root == b"/" || matches!(path.strip_prefix(root), Some([] | [b'/', ..]))
}

/// Converts a path that is relative to the chroot into the server's path.
pub(crate) fn absolute(chroot: &Bytes, path: &Bytes) -> Bytes {
    match (chroot.as_ref(), path.as_ref()) {
        (b"", _) => path.clone(),
        (_, b"/") => chroot.clone(),
        (chroot, path) => [chroot, path].concat().into(),
    }
}

pub(crate) fn relative(chroot: &Bytes, path: &Bytes) -> Option<Bytes> {
    if path == chroot {
        return Some(Bytes::from_static(b"/"));
    }
    is_within(chroot, path).then(|| path.slice(chroot.len()..))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_checked() {
        for (text, path) in [("/", "/"), ("/a/", "/a"), ("/a/服务", "/a/服务")] {
            assert_eq!(parse(text), Ok(path.into()));
        }
        for bad in ["", "a", "//", "/a//b", "/a/..", "/a\n", "/😀"] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_chroot_matches_whole_path_components() {
        for chroot in ["", "/a"].map(Bytes::from) {
            for path in ["/", "/a", "/b/c"].map(Bytes::from) {
                assert_eq!(relative(&chroot, &absolute(&chroot, &path)), Some(path));
            }
        }
        assert_eq!(relative(&"/a".into(), &"/ab".into()), None);
    }
}
