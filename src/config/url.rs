//! The value parsers for options that are URLs or addresses. A URL may contain a password by
//! mistake, or a part of one after a list is split at commas, so errors quote only text that cannot
//! be a password.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use clap::builder::TypedValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};
use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_net::tls::{Target, login_in_url};

use super::error::invalid;

/// A clap value parser that formats its own errors, because clap's would quote the value.
/// The hints of an error travel in its [`ContextKind::Custom`].
#[derive(Clone, Copy, Debug)]
pub struct Url<T>(fn(&str) -> Result<T, Message>);

/// The URLs in one comma-separated item: none, one, or several separated by whitespace or
/// semicolons.
pub type Urls = Vec<String>;

/// The parsed `--listen-peer-url`.
#[derive(Clone, Debug)]
pub(super) struct Listen {
    pub(super) url: String,
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
}

/// In place of peer URLs: discover them in the cluster's member list.
pub const AUTO: &str = "auto";

/// Peer URLs of a cluster's members, or [`AUTO`].
pub const PEER: Url<Urls> = Url(|text| {
    if text.trim().eq_ignore_ascii_case(AUTO) {
        Ok(vec![AUTO.to_owned()])
    } else {
        listed(text, |url| with_port(url, PEER_PORT))
    }
});
/// The peer URL at which the members reach this instance.
pub const ADVERTISED: Url<String> = Url(advertised_url);
/// The advertised peer URLs of the other instances.
pub(super) const REPLICAS: Url<Urls> = Url(|text| listed(text, advertised_url));
/// The peer URL to listen on.
pub(super) const LISTEN: Url<Listen> = Url(listen_url);
/// Client URLs. As in etcdctl, HOST:PORT without a scheme is accepted.
pub const CLIENT: Url<Urls> = Url(|text| listed(text, client_url));
/// One client URL, or none.
pub(super) const ONE_CLIENT: Url<String> = Url(|text| {
    let mut urls = listed(&text.replace(',', " "), client_url)?;
    if urls.len() > 1 {
        return Err("expected a single URL".into());
    }
    Ok(urls.pop().unwrap_or_default())
});
/// IP:PORT to listen on.
pub(super) const ADDRESS: Url<SocketAddr> = Url(socket_address);
/// HOST:PORT of a status page.
pub const STATUS: Url<String> = Url(status_address);

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Url<T> {
    type Value = T;

    fn parse_ref(
        &self,
        command: &Command,
        option: Option<&Arg>,
        value: &OsStr,
    ) -> Result<T, clap::Error> {
        let text = value.to_str().unwrap_or_default();
        (self.0)(text).map_err(|why| {
            let option = option.map(ToString::to_string).unwrap_or_default();
            let value = plain(text).map(|text| format!(" '{text}'")).unwrap_or_default();
            let text = format!("invalid value{value} for '{option}': {}\n", why.cause());
            let hints = why.hints().map(|hint| hint.to_string()).collect();
            let mut error = clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command);
            error.insert(ContextKind::InvalidArg, ContextValue::String(option));
            error.insert(ContextKind::Custom, ContextValue::Strings(hints));
            error
        })
    }
}

/// Returns the text if it contains only a scheme, a host and a port, and so is safe to print.
fn plain(text: &str) -> Option<&str> {
    let (scheme, rest) = text.trim().split_once("://")?;
    let (host, port) = rest.rsplit_once(':').unwrap_or((rest, ""));
    let is_host = |c: char| c.is_ascii_alphanumeric() || ['.', '-'].contains(&c);
    let is_plain = scheme.chars().all(|c| c.is_ascii_lowercase())
        && host.chars().all(is_host)
        && port.trim_end_matches('/').chars().all(|c| c.is_ascii_digit());
    is_plain.then_some(text.trim())
}

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const OUR_PEER_PORT: u16 = 2390;
const STATUS_PORT: u16 = 2391;

fn listed(text: &str, read: fn(&str) -> Result<String, Message>) -> Result<Urls, Message> {
    // Check this before splitting, because a password may contain a space.
    if text.contains('@') {
        return Err(login_in_url());
    }
    let urls = text.split(|c: char| c.is_whitespace() || c == ';');
    urls.filter(|url| !url.is_empty()).map(read).collect()
}

/// Returns the canonical form of a URL, which must specify its port. Only `https://HOST` may omit
/// it: load balancers serve etcd on port 443.
fn with_port(url: &str, usual: u16) -> Result<String, Message> {
    let url = canonical(&bracketed(url.trim().trim_end_matches('/'), usual)?);
    let target = Target::parse(&url).map_err(|why| why.to_message())?;
    let authority = target.authority();
    let has_port = !authority.ends_with(']') && authority.contains(':');
    if !has_port && !target.is_tls {
        return Err(message![
            "the URL needs a port",
            hint = format!(
                "the usual port is :{usual} (write :{} if you mean that port)",
                target.port
            )
        ]);
    }
    Ok(url)
}

/// Adds brackets around an IPv6 address. A Kubernetes manifest cannot add them, because it has one
/// template for both address families: `https://$(NODE_ADDRESS):2390`.
fn bracketed(url: &str, usual: u16) -> Result<String, Message> {
    let Some((scheme, authority)) = url.split_once("://") else {
        return Ok(url.to_owned());
    };
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    // A small number is more likely the last group of the address than a port.
    let is_port = |text: &str| text.parse::<u16>().is_ok_and(|port| port >= 1024);
    match authority.rsplit_once(':') {
        Some((host, port)) if is_ipv6(host) && is_port(port) => {
            Ok(format!("{scheme}://[{host}]:{port}"))
        }
        _ if is_ipv6(authority) => Err(message![
            "expected an IPv6 address in brackets, followed by a port: [fd00::1]:{usual}"
        ]),
        _ => Ok(url.to_owned()),
    }
}

fn advertised_url(url: &str) -> Result<String, Message> {
    let url = with_port(url, OUR_PEER_PORT)?;
    let host = Target::parse(&url).map_err(|why| why.to_message())?.host;
    let address: Option<IpAddr> = host.parse().ok();
    if address.is_some_and(|address| address.is_unspecified()) {
        return Err(message![
            "{host} is not an address that members can connect to",
            hint = "specify the host or address at which the primary's members reach this instance"
        ]);
    }
    Ok(url)
}

/// The host must be an IP address, as in etcd.
fn listen_url(url: &str) -> Result<Listen, Message> {
    let url = with_port(url, OUR_PEER_PORT)?;
    let target = Target::parse(&url).map_err(|why| why.to_message())?;
    let address = target.authority().replace("localhost:", "127.0.0.1:");
    let address = address.parse().map_err(|_| {
        "the host must be an IP address and the port a number: http://0.0.0.0:2390".to_owned()
    })?;
    Ok(Listen { url, address, is_tls: target.is_tls })
}

/// The URL to listen on for an advertised URL. Its host may be an address of a gateway.
pub(super) fn listen_url_for(advertised: &str) -> Option<Listen> {
    let target = Target::parse(advertised).ok()?;
    let host = match target.host.replace("localhost", "127.0.0.1").parse() {
        Ok(address) if IpAddr::is_loopback(&address) => address,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        Ok(IpAddr::V4(_)) | Err(_) => Ipv4Addr::UNSPECIFIED.into(),
    };
    let scheme = if target.is_tls { "https" } else { "http" };
    listen_url(&format!("{scheme}://{}", SocketAddr::new(host, target.port))).ok()
}

/// The peer URLs of an option; `None` for [`AUTO`].
pub(super) fn unless_auto(option: &'static str, urls: Urls) -> Result<Option<Urls>, Fatal> {
    if !urls.iter().any(|url| url == AUTO) {
        return Ok(Some(urls));
    }
    if urls.len() > 1 {
        return Err(invalid(option, AUTO, "cannot be combined with URLs"));
    }
    Ok(None)
}

fn client_url(text: &str) -> Result<String, Message> {
    if text.contains("://") {
        return with_port(text, CLIENT_PORT);
    }
    let url = with_port(&format!("http://{text}"), CLIENT_PORT)?;
    Ok(url.trim_start_matches("http://").to_owned())
}

fn socket_address(text: &str) -> Result<SocketAddr, Message> {
    let parsed = text.trim().replace("localhost:", "127.0.0.1:").parse();
    parsed.map_err(|_| "expected IP:PORT, such as 127.0.0.1:2391".into())
}

fn status_address(text: &str) -> Result<String, Message> {
    let url = bracketed(&format!("http://{text}"), STATUS_PORT)?;
    let text = url.strip_prefix("http://").unwrap_or(&url);
    match Target::parse(&url) {
        Ok(target) if target.authority() == text => Ok(text.to_owned()),
        _ => Err("expected HOST:PORT, such as 127.0.0.1:2391".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_address_gets_brackets_for_ipv6() {
        for text in ["fd00::1:2391", "[fd00::1]:2391"] {
            assert_eq!(status_address(text).as_deref(), Ok("[fd00::1]:2391"));
        }
        assert!(status_address("http://host:2391").is_err());
    }

    #[test]
    fn errors_quote_only_urls_that_cannot_contain_a_password() {
        for (text, is_shown) in [
            ("ftp://h", true),
            ("http://h:99999", true),
            (" http://10.0.0.1:2380/ ", true),
            ("http://", true),
            ("h:1", false),
            ("http://user:pass", false),
            ("http://user:pass@h", false),
            ("http://h/?token=x", false),
            ("word", false),
        ] {
            assert_eq!(plain(text).is_some(), is_shown, "{text:?}");
        }
    }
}
