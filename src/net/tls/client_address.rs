//! Checks a client's IP address against the subject alternative names in its certificate, as etcd
//! does on its peer port. The only IO is DNS.
//!
//! # Source
//! etcd `client/pkg/transport/listener_tls.go` checkCertSAN and isHostInDNS.

use std::net::IpAddr;

use tokio::net::lookup_host;

use super::certificate::{Certificate, Host};

impl Certificate {
    /// True if the certificate lists `seen`, or a name that matches it by forward or reverse DNS. A
    /// certificate that lists no hosts matches any address.
    pub(super) async fn matches_address(&self, seen: IpAddr) -> bool {
        let seen = seen.to_canonical();
        if self.hosts.is_empty() || self.matches_host(&seen.to_string()) {
            return true;
        }
        let names = self.hosts.iter().filter_map(|host| match host {
            Host::Name(name) => Some(name.as_str()),
            Host::Address(_) => None,
        });
        let names: Vec<&str> = names.collect();
        for name in names.iter().filter(|name| !name.starts_with("*.")) {
            let found = lookup_host((*name, 0)).await;
            if found.is_ok_and(|mut found| found.any(|address| address.ip().to_canonical() == seen))
            {
                return true;
            }
        }
        if names.is_empty() {
            return false;
        }
        let reverse = tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&seen)).await;
        matches!(reverse, Ok(Ok(host)) if names.iter().any(|name| matches_reverse(name, &host)))
    }
}

/// In a reverse lookup, etcd lets a wildcard match any number of labels.
fn matches_reverse(name: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match name.strip_prefix('*') {
        Some(suffix) => suffix.starts_with('.') && host.ends_with(suffix),
        None => name == host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reverse_name_matches_as_in_etcd() {
        assert!(matches_reverse("*.etcd.svc", "etcd-0.a.etcd.svc."));
        assert!(matches_reverse("m1.etcd", "m1.etcd"));
        assert!(!matches_reverse("*.etcd.svc", "etcd.svc"));
        assert!(!matches_reverse("*.etcd.svc", "a.other-etcd.svc"));
    }
}
