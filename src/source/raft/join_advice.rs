//! Builds the message that tells an operator how to add or update the learner, when the primary's
//! member list lacks this instance's peer URL. Pure.

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::text::{Command, Escape as _, Message, ToMessage, message};

/// No member of the primary has this instance's peer URL.
#[derive(Debug)]
pub(super) struct NotListed<'a> {
    pub(super) cluster: ClusterId,
    pub(super) members: &'a [Member],
    /// This instance's peer URL.
    pub(super) url: &'a str,
    pub(super) listen_port: u16,
    /// The primary's etcd version, if known.
    pub(super) version: Option<Version>,
    pub(super) connections: &'a Connections,
    /// Another instance holds the lock, so the learner must keep that instance's URL.
    pub(super) is_waiting: bool,
}

impl ToMessage for NotListed<'_> {
    fn to_message(&self) -> Message {
        let cluster = self.cluster;
        let url = self.url;
        let Connections { primary, stream, peer_urls, .. } = self.connections;
        let mut advice = message!["no member of the primary {cluster} has the peer URL {url}"];
        let Some(learner) = self.members.iter().find(|member| member.is_learner) else {
            let add = self.connections.connect(Command::add_learner());
            return message![advice, hint = "add the learner with ", add]
                .with_id(etcd_syncer_status::LEARNER_NOT_ADDED);
        };
        let id = learner.id;
        let urls = learner.peer_urls.join(",").escaped();
        advice.push(&format!(", and learner {id} with {urls} occupies the learner slot"));
        let host = url.rsplit_once(':').map_or(url, |(host, _)| host);
        let listen_url = format!("{host}:{}", self.listen_port);
        if learner.peer_urls.contains(&listen_url) {
            advice.push(&message![
                hint = "this instance listens on the learner's port, so set \
                        --advertise-peer-url={listen_url} and restart, unless the advertised port \
                        is forwarded to it"
            ]);
        }
        if !self.is_waiting {
            let replace = primary.set_urls(self.version, id, stream, peer_urls);
            advice.push(&message![hint = "if that learner is this instance, run ", replace]);
        }
        let add = primary.add_urls(self.version, learner, stream, url);
        message![advice, hint = "if that learner is another instance of this stream, ", add]
            .with_id("learner-slot-occupied")
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::command_hints::ConnectionFlags;
    use etcd_syncer_base::etcd::ids::MemberId;

    use super::*;

    fn member(id: u64, url: &str, is_learner: bool) -> Member {
        Member {
            id: MemberId(id),
            peer_urls: vec![url.to_owned()],
            name: String::new(),
            client_urls: Vec::new(),
            is_learner,
        }
    }

    fn active_advice(members: &[Member], release: &str, wants_user: bool) -> String {
        advice(members, release, wants_user, false)
    }

    fn advice(members: &[Member], release: &str, wants_user: bool, is_waiting: bool) -> String {
        let not_listed = NotListed {
            cluster: ClusterId(0xc),
            members,
            url: "http://us:2390",
            listen_port: 2391,
            is_waiting,
            version: Version::parse(release),
            connections: &Connections {
                stream: "s".to_owned(),
                peer_urls: "http://us:2390".to_owned(),
                primary: ConnectionFlags {
                    endpoints: vec!["http://a:2379".to_owned()],
                    user: wants_user.then(|| "root".to_owned()),
                    ..ConnectionFlags::default()
                },
                ..Connections::default()
            },
        };
        not_listed.to_message().to_string()
    }

    #[test]
    fn advice_is_to_add_a_learner_if_there_is_none() {
        let members = [member(1, "http://a:2380", false)];
        assert_eq!(
            active_advice(&members, "3.5.33", false),
            "no member of the primary c has the peer URL http://us:2390; hint: add the learner \
             with `etcdctl --endpoints=http://a:2379 member add etcd-syncer-s --learner \
             --peer-urls=http://us:2390`"
        );
        let with_user = active_advice(&members, "3.5.33", true);
        let command = "`etcdctl --endpoints=http://a:2379 --user=root member add ";
        assert!(with_user.contains(command), "{with_user}");
    }

    #[test]
    fn a_mistyped_port_is_pointed_out_first() {
        let advice = active_advice(&[member(2, "http://us:2391", true)], "3.7.0", false);
        let first = advice.split("; hint: ").nth(1).unwrap();
        assert!(first.contains("--advertise-peer-url=http://us:2391"), "{advice}");
    }

    #[test]
    fn member_update_is_advised_only_if_the_version_keeps_the_learner_flag() {
        let members =
            [member(1, "http://a:2380", false), member(0xabc, "http://localhost:2390", true)];
        let beginning = "no member of the primary c has the peer URL http://us:2390, and learner \
                         abc with http://localhost:2390 occupies the learner slot; hint: if that \
                         learner is this instance, run `etcdctl --endpoints=http://a:2379 member ";
        let end = "; hint: if that learner is another instance of this stream, `etcdctl ";
        let update = format!(
            "{beginning}update abc --peer-urls=http://us:2390`; hint: if that learner is another \
             instance of this stream, `etcdctl --endpoints=http://a:2379 member update abc \
             --peer-urls=http://localhost:2390,http://us:2390`"
        );
        for release in ["3.5.31", "3.6.12", "3.7.0"] {
            assert_eq!(active_advice(&members, release, false), update);
        }
        let remove = format!(
            "{beginning}remove abc`, then `etcdctl --endpoints=http://a:2379 member add \
             etcd-syncer-s --learner --peer-urls=http://us:2390`{end}"
        );
        for release in ["3.4.45", "3.5.30", "3.6.11", "unknown"] {
            let said = active_advice(&members, release, false);
            assert!(said.starts_with(&remove), "{said}");
        }
    }

    #[test]
    fn advice_for_a_passive_instance_keeps_the_url_of_the_active_one() {
        let members = [member(0xabc, "http://writer:2390", true)];
        for (release, restarts) in [("3.4.45", true), ("3.7.0", false)] {
            let said = advice(&members, release, false, true);
            assert_eq!(said.matches("--peer-urls=").count(), 1, "{said}");
            assert!(said.contains("=http://writer:2390,http://us:2390`"), "{said}");
            assert_eq!(said.contains("start"), restarts, "{said}");
        }
    }
}
