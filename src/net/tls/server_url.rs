//! Parses a server's URL into its host, port and whether it uses TLS. Pure.

use etcd_syncer_base::text::{Message, message};
use hyper::Uri;

/// A parsed `http://` or `https://` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub host: String,
    pub port: u16,
    pub is_tls: bool,
    authority: String,
}

/// The error for a URL with a login. It does not quote the URL, which may contain a password.
pub fn login_in_url() -> Message {
    message![
        "the URL contains a user or password, which etcd ignores",
        hint = "remove it, and set --standby-user and --standby-password-file, or --primary-user \
                and --primary-password-file"
    ]
}

impl Target {
    pub fn parse(url: &str) -> Result<Self, Message> {
        let malformed = || message!["expected a URL with a host, such as https://10.0.0.1:2380"];
        // A password may contain a slash, so look for `@` in the whole URL.
        if url.contains('@') {
            return Err(login_in_url());
        }
        let uri: Uri = url.trim().parse().map_err(|_| malformed())?;
        let (is_tls, port) = match uri.scheme_str().ok_or_else(malformed)? {
            "http" => (false, 80),
            "https" => (true, 443),
            scheme => {
                return Err(message![
                    "the URL scheme {scheme}:// is not supported",
                    hint = "use https or http"
                ]);
            }
        };
        let authority = uri.authority().ok_or_else(malformed)?;
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() {
            return Err(malformed());
        }
        let after_host = authority.as_str().strip_prefix(authority.host());
        if after_host != Some("") && authority.port_u16().is_none() {
            return Err(message![
                "the port must be a number up to 65535, as in https://10.0.0.1:2380"
            ]);
        }
        Ok(Self {
            host: host.into(),
            port: authority.port_u16().unwrap_or(port),
            is_tls,
            authority: authority.as_str().into(),
        })
    }

    /// Host and port as written in the URL.
    pub fn authority(&self) -> &str {
        &self.authority
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_into_host_port_and_tls() {
        let cases = [
            ("http://10.0.0.1:2380", "10.0.0.1", 2380, false),
            ("https://etcd-0.etcd:2380/", "etcd-0.etcd", 2380, true),
            ("http://[::1]:12001", "::1", 12001, false),
            ("http://host", "host", 80, false),
            ("https://host", "host", 443, true),
        ];
        for (url, host, port, is_tls) in cases {
            let target = Target::parse(url).unwrap();
            let got = (target.host.as_str(), target.port, target.is_tls);
            assert_eq!(got, (host, port, is_tls), "{url}");
        }
        for bad in ["", "10.0.0.1:2380", "/raft", "http://", "unix://h:1"] {
            assert!(Target::parse(bad).is_err(), "{bad:?}");
        }
        for port in ["http://h:x", "http://h:99999", "http://h:", "http://[::1]:x"] {
            assert!(Target::parse(port).unwrap_err().starts_with("the port must be"), "{port:?}");
        }
        for login in
            ["http://u:p@h:1", "https://p@h", "http://u:p/w@h", "u:p#w@h:1", "http://u:p w@h"]
        {
            assert_eq!(Target::parse(login), Err(login_in_url()), "{login:?}");
        }
    }
}
