//! Reads a member's metrics, for facts that its API does not report.

use std::time::Duration;

use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_net::tls::http_client::{HttpCall, HttpError};
use tokio::time::timeout;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const BYTES_MAX: usize = 16 << 20;

/// The metrics of the current member of `cluster`, in Prometheus' text format. A member that has
/// begun to respond gets `download_max` to finish.
pub async fn member_metrics(cluster: &Cluster, download_max: Duration) -> Result<String, Message> {
    if let Some(network) = cluster.session().network() {
        let metrics = network.metrics(cluster.endpoint());
        return metrics.ok_or_else(|| message!["the network carries no HTTP"]);
    }
    let tls = cluster.session().tls();
    let opening = HttpCall::get("/metrics").open(tls, cluster.endpoint(), RESPONSE_TIMEOUT);
    let exchange = opening.await.map_err(|error| error.to_message())?;
    let reply = timeout(download_max, exchange.read(BYTES_MAX))
        .await
        .unwrap_or(Err(HttpError::Timeout { waited: download_max }))
        .map_err(|error| error.to_message())?;
    if !reply.status.is_success() {
        return Err(message![format!("HTTP status {}", reply.status)]);
    }
    Ok(String::from_utf8_lossy(&reply.body).into_owned())
}

/// A metric of the current member of `cluster`. `None` unless it is a positive whole number.
pub(super) async fn member_metric(cluster: &Cluster, name: &str) -> Option<u64> {
    let log = |error: &_| tracing::debug!(%error, "cannot read the member's metrics");
    let metrics = member_metrics(cluster, RESPONSE_TIMEOUT).await.inspect_err(log).ok()?;
    parse(&metrics, name)
}

/// The cluster's auth revision. etcd 3.4 has no request for it, and later versions allow theirs
/// only for role root.
pub async fn auth_revision(cluster: &Cluster) -> Result<Option<u64>, Failure> {
    match cluster.auth_status().await {
        Ok(Some((_, revision))) => Ok(Some(revision)),
        Err(failure) if !failure.is_permission_denied() => Err(failure),
        Ok(None) | Err(_) => Ok(member_metric(cluster, "etcd_debugging_auth_revision").await),
    }
}

fn parse(metrics: &str, name: &str) -> Option<u64> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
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
