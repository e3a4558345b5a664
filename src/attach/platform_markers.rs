//! The platforms on which a learner does harm, and how `attach` recognises them. Their controllers
//! manage etcd's membership, and assume that every member is their own. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::member::Member;

pub(super) struct Platform {
    pub(super) name: &'static str,
    /// Completes a sentence that starts with the name.
    pub(super) harm: &'static str,
    /// The learner would endanger the quorum.
    pub(super) promotes_learners: bool,
    marker: Marker,
}

enum Marker {
    Key(&'static str),
    /// The Kubernetes node that has a member's name contains all of these texts.
    MemberNode(&'static [&'static str]),
    /// A member's peer URL contains one of these texts.
    PeerUrl(&'static [&'static str]),
}

const PROMOTES: &str = "promotes every learner to a voter";

/// # Source
/// * k3s `pkg/etcd/etcd.go`: `AddressKey`, `manageLearners`. RKE2 has the same code.
/// * Cluster API: `reconcileEtcdMembers`, `OwnerKindAnnotation`.
/// * OpenShift's cluster-etcd-operator: `GetMemberHealth`, `TargetNamespace`.
/// * Talos: `addMember`, `ValidateForUpgrade`, `TalosNodesRBACClusterRole`.
/// * kOps: the add-on `kops-controller`, and etcd-manager's `prepareForUpgrade`.
/// * etcd-druid: etcd-backup-restore's `restoreInMultiNode`.
const PLATFORMS: [Platform; 7] = [
    Platform {
        name: "k3s",
        harm: PROMOTES,
        promotes_learners: true,
        marker: Marker::Key("k3s/apiaddresses"),
    },
    Platform {
        name: "RKE2",
        harm: PROMOTES,
        promotes_learners: true,
        marker: Marker::Key("rke2/apiaddresses"),
    },
    Platform {
        name: "Cluster API",
        harm: "removes every member that has no machine, and so this learner",
        promotes_learners: false,
        marker: Marker::MemberNode(&["cluster.x-k8s.io/owner-kind", "KubeadmControlPlane"]),
    },
    Platform {
        name: "OpenShift",
        harm: "counts this learner as an unhealthy member, and then neither defragments etcd nor \
               adds members",
        promotes_learners: false,
        marker: Marker::Key("/kubernetes.io/namespaces/openshift-etcd"),
    },
    Platform {
        name: "Talos",
        harm: "needs the learner slot to add a control plane node, and can refuse an upgrade while \
               this learner exists",
        promotes_learners: false,
        marker: Marker::Key("/registry/clusterroles/system:talos-nodes"),
    },
    Platform {
        name: "kOps",
        harm: "does not upgrade etcd while this learner exists",
        promotes_learners: false,
        marker: Marker::Key("/registry/configmaps/kube-system/kops-controller"),
    },
    Platform {
        name: "etcd-druid",
        harm: "needs the learner slot to add a member, and to recover one that has lost its data",
        promotes_learners: false,
        marker: Marker::PeerUrl(&[".etcd-main-peer.", ".etcd-events-peer."]),
    },
];

impl Marker {
    fn keys(&self, members: &[Member]) -> Vec<String> {
        match self {
            Self::Key(key) => vec![(*key).to_owned()],
            Self::MemberNode(_) => members
                .iter()
                .filter(|member| !member.name.is_empty())
                .map(|member| format!("/registry/minions/{}", member.name))
                .collect(),
            Self::PeerUrl(_) => Vec::new(),
        }
    }

    fn is_found(&self, members: &[Member], stored: &BTreeMap<String, Bytes>) -> bool {
        let keys = self.keys(members);
        let mut values = keys.iter().filter_map(|key| stored.get(key));
        match self {
            Self::Key(_) => values.next().is_some(),
            Self::MemberNode(texts) => values
                .map(|node| String::from_utf8_lossy(node))
                .any(|node| texts.iter().all(|text| node.contains(text))),
            Self::PeerUrl(texts) => members
                .iter()
                .flat_map(|member| &member.peer_urls)
                .any(|url| texts.iter().any(|text| url.contains(text))),
        }
    }
}

/// The single keys whose values [`recognise`] needs.
pub(super) fn keys(members: &[Member]) -> Vec<String> {
    let markers = PLATFORMS.iter().map(|platform| &platform.marker);
    markers.flat_map(|marker| marker.keys(members)).collect()
}

/// `stored` contains those of [`keys`] that exist.
pub(super) fn recognise(
    members: &[Member],
    stored: &BTreeMap<String, Bytes>,
) -> Vec<&'static Platform> {
    let is_found = |platform: &&Platform| platform.marker.is_found(members, stored);
    PLATFORMS.iter().filter(is_found).collect()
}

/// Tells the embedded etcd of k3s and RKE2 from a replicated copy, which has the same keys but
/// other member names.
///
/// # Source
/// k3s `pkg/etcd/etcd.go`: `setName`.
pub(super) fn is_named_by_k3s(member: &Member) -> bool {
    member.name.rsplit_once('-').is_some_and(|(_, suffix)| {
        suffix.len() == 8 && suffix.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::MemberId;

    use super::*;

    fn recognised(peer_url: &str, key: &str, value: &'static [u8]) -> Vec<&'static str> {
        let members = [Member {
            id: MemberId(1),
            peer_urls: vec![peer_url.to_owned()],
            name: "cp-1".to_owned(),
            client_urls: Vec::new(),
            is_learner: false,
        }];
        let read = keys(&members).into_iter().filter(|read| read == key);
        let stored = read.map(|key| (key, Bytes::from_static(value))).collect();
        let platforms = recognise(&members, &stored);
        platforms.iter().map(|platform| platform.name).collect()
    }

    #[test]
    fn only_a_members_node_that_a_kubeadm_control_plane_owns_shows_cluster_api() {
        let url = "https://10.0.0.1:2380";
        let node = "/registry/minions/cp-1";
        let owned = b"k8s\0\xff\x1bcluster.x-k8s.io/owner-kind\x12\x13KubeadmControlPlane";
        assert_eq!(recognised(url, node, owned), ["Cluster API"]);
        assert!(recognised(url, "/registry/minions/other", owned).is_empty());
        assert!(recognised(url, node, b"cluster.x-k8s.io/owner-kind MachineSet").is_empty());
        assert!(recognised(url, node, b"kubeadm.alpha.kubernetes.io/cri-socket").is_empty());
    }

    #[test]
    fn etcd_druid_is_told_from_other_stateful_sets() {
        let druid = "https://etcd-main-0.etcd-main-peer.shoot--a--b.svc:2380";
        assert_eq!(recognised(druid, "", b""), ["etcd-druid"]);
        assert!(recognised("http://etcd-0.etcd-headless.a.svc:2380", "", b"").is_empty());
    }

    #[test]
    fn the_manual_lists_every_platform() {
        let manual = include_str!("../../docs/start/is-it-for-me.md");
        for platform in &PLATFORMS {
            let mut rows = manual.lines().filter(|line| line.starts_with('|'));
            let is_listed = rows.any(|row| row.contains(platform.name));
            assert!(is_listed, "{}", platform.name);
        }
    }
}
