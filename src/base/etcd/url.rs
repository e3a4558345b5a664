//! Normalizes member URLs for comparison, since etcd stores them as they were typed. Pure.

use std::net::Ipv6Addr;

/// Lowercases the scheme and host, shortens an IPv6 address, and removes trailing slashes.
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

/// The first of `candidates` that has the host and port of one of `urls`, in any spelling.
pub fn first_shared<'a>(
    urls: &[String],
    mut candidates: impl Iterator<Item = &'a String>,
) -> Option<&'a String> {
    let address = |url: &str| canonical(url).replace("https://", "http://");
    candidates.find(|candidate| urls.iter().any(|url| address(url) == address(candidate)))
}

/// True if a discovered URL uses TLS exactly when the configured ones do. A discovered URL must not
/// drop TLS, because a password would be sent there.
pub fn is_as_secure(url: &str, configured: &[String]) -> bool {
    let is_tls = |url: &str| url.starts_with("https://");
    is_tls(url) == configured.iter().any(|url| is_tls(url))
}

/// A URL or `HOST:PORT` with a higher port. `None` if there is no such port.
pub fn with_port_offset(address: &str, offset: u16) -> Option<String> {
    let (host, port) = address.trim_end_matches('/').rsplit_once(':')?;
    let port = port.parse::<u16>().ok()?.checked_add(offset)?;
    Some(format!("{host}:{port}"))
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
