//! Reads a number from a member's metrics, for facts that its API does not report.

use std::time::Duration;

use etcd_syncer_net::client::Cluster;
use etcd_syncer_net::tls::http_client::HttpCall;

const TIMEOUT: Duration = Duration::from_secs(3);
const BYTES_MAX: usize = 16 << 20;

/// A metric of the current member of `cluster`. `None` unless it is a positive whole number.
pub(super) async fn member_metric(cluster: &Cluster, name: &str) -> Option<u64> {
    let call = HttpCall::get("/metrics");
    let tls = cluster.session().tls();

    let log = |error: &_| tracing::debug!(%error, "cannot read the member's metrics");
    let reply = call
        .send(tls, cluster.endpoint(), TIMEOUT, BYTES_MAX)
        .await
        .inspect_err(log)
        .ok()?;
    parse(&String::from_utf8_lossy(&reply.body), name)
}

fn parse(metrics: &str, name: &str) -> Option<u64> {
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let number = format!("{:.0}", value?.parse::<f64>().ok()?);
    number.parse().ok().filter(|number| *number > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_parsed_from_the_metrics() {
        for (value, number) in [
            ("2.147483648e+09", Some(2 << 30)),
            ("6.6e+07", Some(66_000_000)),
            ("-1", None),
            ("0", None),
            ("NaN", None),
        ] {
            let metrics = format!("# TYPE quota gauge\nquota_total 1\nquota {value}\nother 1\n");
            assert_eq!(parse(&metrics, "quota"), number, "{value}");
        }
        assert_eq!(parse("404 page not found", "quota"), None);
    }
}
