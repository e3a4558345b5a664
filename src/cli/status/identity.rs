//! Decides whether a status page belongs to the configuration of the `status` command. All streams
//! have the same status port by default, so another stream's instance may respond. Pure.

use etcd_syncer_base::text::{Escape as _, Message, message};

/// What the configuration specifies. The default matches any instance.
#[derive(Default)]
pub(super) struct Expected {
    pub(super) stream: Option<String>,
    /// The client URLs of each cluster.
    pub(super) clusters: [Vec<String>; 2],
    pub(super) has_archive: bool,
    /// False for the installed file, which may be an unused sample.
    pub(super) is_chosen: bool,
}

impl Expected {
    /// One common URL identifies a cluster, because members get replaced.
    pub(super) fn mismatch(&self, stream: &str, endpoints: &[String]) -> Option<Message> {
        if let Some(expected) = self.stream.as_ref().filter(|expected| *expected != stream) {
            let found = stream.in_quotes();
            let expected = expected.in_quotes();
            return Some(message!["runs stream {found}, not {expected}"]);
        }
        let is_used = |url: &String| endpoints.iter().any(|used| address(used) == address(url));
        let unused = self.clusters.iter().filter(|urls| !urls.iter().any(is_used));
        let url = unused.flatten().next()?;
        Some(message!["is not configured for the cluster at {url}"])
    }
}

fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_must_have_the_stream_and_a_url_of_each_cluster() {
        let urls = |list: &str| Vec::from_iter(list.split_whitespace().map(str::to_owned));
        let expected = Expected {
            stream: Some("orders".to_owned()),
            clusters: ["http://a:1 http://a:2", "b:1"].map(urls),
            ..Expected::default()
        };
        for (stream, endpoints, is_match) in [
            ("orders", "https://b:1 http://a:2 http://a:3", true),
            ("billing", "http://a:1 http://b:1", false),
            ("orders", "http://a:1", false),
            ("orders", "http://c:1 http://b:1", false),
        ] {
            let endpoints = urls(endpoints);
            let found = expected.mismatch(stream, &endpoints);
            assert_eq!(found.is_none(), is_match, "{stream} {endpoints:?}");
            assert!(Expected::default().mismatch(stream, &endpoints).is_none());
        }
    }
}
