//! The section of the status page on the address that applications use. Pure.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Message, Side, message};
use serde::{Deserialize, Serialize};

use super::phase::PhaseName;
use super::sites::SitePage;

/// Where a new connection to `--application-endpoint` has ended.
#[derive(Clone, Debug)]
pub struct Route {
    pub url: String,
    pub destination: Destination,
}

#[derive(Clone, Debug)]
pub enum Destination {
    /// `side` is the cluster's role in this instance's direction. `name` is its site or host.
    Configured {
        side: Side,
        name: String,
    },
    /// Both configured clusters have other IDs.
    Foreign(ClusterId),
    /// A configured cluster has not responded, and may have this ID.
    Unidentified(ClusterId),
    Unreachable(Message),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApplicationEndpointPage {
    pub url: String,
    /// `primary`, `wrong_cluster`, `nowhere`, or `unknown` if the cluster's role is not known.
    pub leads_to: String,
    /// The cluster's site, host or ID.
    pub cluster: Option<String>,
    pub summary: String,
    pub warning: Option<Message>,
}

impl ApplicationEndpointPage {
    pub(crate) fn of(route: &Route, sites: &[SitePage], phase: &PhaseName) -> Self {
        let url = &route.url;
        match &route.destination {
            Destination::Configured { side, name } => {
                let site = sites.iter().find(|site| site.name == *name);
                Self::reaching(url, name.clone(), is_primary(*side, site, phase))
            }
            Destination::Foreign(cluster) => Self::reaching(url, cluster.to_string(), Some(false)),
            Destination::Unidentified(cluster) => Self::reaching(url, cluster.to_string(), None),
            Destination::Unreachable(why) => Self {
                url: url.clone(),
                leads_to: "nowhere".to_owned(),
                cluster: None,
                summary: format!("{url} leads to no cluster"),
                warning: Some(message!["applications may be unable to connect: ", why]),
            },
        }
    }

    fn reaching(url: &str, cluster: String, is_primary: Option<bool>) -> Self {
        let leads_to = match is_primary {
            Some(true) => "primary",
            Some(false) => "wrong_cluster",
            None => "unknown",
        };
        let warning = message![
            "APPLICATIONS CONNECT TO THE WRONG CLUSTER: {cluster} is not the primary",
            hint = "point {url} at the primary, and close the existing connections"
        ];
        Self {
            url: url.to_owned(),
            leads_to: leads_to.to_owned(),
            summary: format!("{url} leads to {cluster}"),
            cluster: Some(cluster),
            warning: (is_primary == Some(false)).then_some(warning),
        }
    }
}

/// `None` during a move, and while the roles are in doubt.
fn is_primary(side: Side, site: Option<&SitePage>, phase: &PhaseName) -> Option<bool> {
    match (phase, site.map(|site| site.role.as_str())) {
        (PhaseName::Promoting, _) => None,
        (_, Some("primary")) => Some(true),
        (_, Some("standby" | "replaced" | "rejoining")) => Some(false),
        // An instance that cannot read the standby does not learn of its promotion.
        (_, Some(_)) | (PhaseName::Contacting, None) => None,
        (PhaseName::Promoted, None) => Some(side == Side::Standby),
        (_, None) => Some(side == Side::Primary),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_called_wrong_only_if_its_role_is_known() {
        use PhaseName::{Contacting, Promoted, Promoting, Streaming};
        for (side, role, phase, expected) in [
            (Side::Primary, None, Streaming, "primary"),
            (Side::Standby, None, Streaming, "wrong_cluster"),
            (Side::Standby, None, Contacting, "unknown"),
            (Side::Standby, Some("standby"), Promoting, "unknown"),
            (Side::Standby, None, Promoted, "primary"),
            (Side::Primary, None, Promoted, "wrong_cluster"),
            (Side::Primary, Some("replaced"), Streaming, "wrong_cluster"),
            (Side::Primary, Some("presumed"), Streaming, "unknown"),
            (Side::Standby, Some("primary"), Contacting, "primary"),
        ] {
            let name = "paris".to_owned();
            let site = role.map(|role| SitePage {
                name: name.clone(),
                role: role.to_owned(),
                state: String::new(),
                revision: None,
                error: None,
            });
            let route = Route {
                url: "https://etcd.example.com:2379".to_owned(),
                destination: Destination::Configured { side, name },
            };
            let page = ApplicationEndpointPage::of(&route, site.as_slice(), &phase);
            assert_eq!(page.leads_to, expected, "{side:?} {role:?} {phase}");
            assert_eq!(page.warning.is_some(), expected == "wrong_cluster");
        }
    }
}
