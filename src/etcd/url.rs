//! Normalizes member URLs for comparison, since etcd stores them as they were typed. Pure.

use std::net::Ipv6Addr;

/// Lowercases the scheme and host, shortens an IPv6 address, and removes trailing slashes.
#[must_use]
pub fn canonical(url: &str) -> String {
    let url = url.trim();
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let rest = rest.trim_end_matches('/');
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let authority = match authority.strip_prefix('[') {
        // An IPv6 zone name is case-sensitive.
        Some(address) => short_ipv6(address).unwrap_or_else(|| authority.to_owned()),
        None => authority.to_ascii_lowercase(),
    };
    format!("{}://{authority}{path}", scheme.to_ascii_lowercase())
}

fn short_ipv6(after_bracket: &str) -> Option<String> {
    let (address, port) = after_bracket.split_once(']')?;
    let address: Ipv6Addr = address.parse().ok()?;
    Some(format!("[{address}]{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_url_are_equal() {
        for (typed, expected) in [
            ("HTTP://Etcd-A:2380/", "http://etcd-a:2380"),
            ("https://[FD00:0:0::01]:2380", "https://[fd00::1]:2380"),
            ("http://[fe80::1%enP1]:1", "http://[fe80::1%enP1]:1"),
            ("http://A:1/Path/", "http://a:1/Path"),
        ] {
            assert_eq!(canonical(typed), expected);
        }
    }
}
