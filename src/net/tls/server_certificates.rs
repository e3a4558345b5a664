//! Remembers the certificates that servers have recently presented, so that their expiry can be
//! monitored.

use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use tokio::time::Instant;

use super::certificate::{Certificate, Host};

/// An instance connects to each member at least once a minute. A server that has not been seen for
/// longer than this may have been removed.
const REMEMBERED_FOR: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct ServerCertificates(Vec<Sighting>);

#[derive(Debug)]
struct Sighting {
    address: String,
    /// Tells apart the members behind one load balancer. A renewal keeps the hosts.
    hosts: Vec<Host>,
    first_to_expire: Certificate,
    at: Instant,
}

impl ServerCertificates {
    /// Records a chain that has just passed the verification.
    pub(super) fn note(&mut self, address: &str, chain: &[CertificateDer<'_>]) {
        let chain = Vec::from_iter(chain.iter().filter_map(Certificate::read));
        let now = SystemTime::now();
        // The verification has not needed a certificate that has already expired.
        let valid = chain.iter().filter(|link| link.not_after > now);
        let (Some(leaf), Some(first)) = (chain.first(), valid.min_by_key(|link| link.not_after))
        else {
            return;
        };
        self.0.retain(|known| {
            known.is_recent() && (known.address != address || known.hosts != leaf.hosts)
        });
        self.0.push(Sighting {
            address: address.to_owned(),
            hosts: leaf.hosts.clone(),
            first_to_expire: first.clone(),
            at: Instant::now(),
        });
    }

    /// The certificate that expires first, with its description for messages.
    pub(super) fn first_to_expire(&self) -> Option<(String, Certificate)> {
        let recent = self.0.iter().filter(|known| known.is_recent());
        let first = recent.min_by_key(|known| (known.first_to_expire.not_after, &known.address))?;
        let name = format!("a certificate that {} presents", first.address);
        Some((name, first.first_to_expire.clone()))
    }
}

impl Sighting {
    fn is_recent(&self) -> bool {
        self.at.elapsed() < REMEMBERED_FOR
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn certificate(host: &str, year: i32) -> CertificateDer<'static> {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().into()
    }

    #[tokio::test(start_paused = true)]
    async fn each_member_behind_an_address_counts_until_it_is_renewed_or_gone() {
        let mut servers = ServerCertificates::default();
        for (host, years, earliest) in
            [("a", [2110, 2000], 2110), ("b", [2130, 2120], 2110), ("a", [2140, 2140], 2120)]
        {
            servers.note("balancer:2379", &years.map(|year| certificate(host, year)));
            let (_, first) = servers.first_to_expire().unwrap();
            assert_eq!(first.not_after, date_time_ymd(earliest, 1, 1));
        }
        tokio::time::advance(REMEMBERED_FOR).await;
        assert_eq!(servers.first_to_expire(), None);
    }
}
