//! A ZooKeeper client for tests. It adds write requests to etcd-syncer's own client, which only
//! reads.

use anyhow::{Context, Result, bail};
use etcd_syncer_net::tls::Target;
use etcd_syncer_net::zookeeper::Connection;
use etcd_syncer_net::zookeeper::codec::{NodePart, ReadOutcome, Request};

use super::super::eventually;
use super::{PATIENCE, Tree};

const ALL_RIGHTS: i32 = 31;
const ANY_VERSION: i32 = -1;

#[derive(Clone, Copy)]
pub enum Kind {
    Persistent = 0,
    Ephemeral = 1,
    /// The server deletes a container when its last child is deleted.
    Container = 4,
}

pub fn create(path: &str, data: &str, kind: Kind) -> Request {
    let op = if matches!(kind, Kind::Container) { 19 } else { 1 };
    let node = Request::new(op).bytes(path.as_bytes()).bytes(data.as_bytes());
    node.int(1).int(ALL_RIGHTS).bytes(b"world").bytes(b"anyone").int(kind as i32)
}

/// A persistent node to which only this session's user has access.
pub fn create_private(path: &str, data: &str) -> Request {
    let node = Request::new(1).bytes(path.as_bytes()).bytes(data.as_bytes());
    node.int(1).int(ALL_RIGHTS).bytes(b"auth").bytes(b"").int(Kind::Persistent as i32)
}

pub fn delete(path: &str) -> Request {
    Request::new(2).bytes(path.as_bytes()).int(ANY_VERSION)
}

pub fn set(path: &str, data: &str) -> Request {
    Request::new(5).bytes(path.as_bytes()).bytes(data.as_bytes()).int(ANY_VERSION)
}

/// Sets the node's ACL so that only this session's user has access.
pub fn restrict(path: &str) -> Request {
    let acl = Request::new(7).bytes(path.as_bytes()).int(1).int(ALL_RIGHTS);
    acl.bytes(b"auth").bytes(b"").int(ANY_VERSION)
}

/// The path, about 400 bytes long, of a Dubbo provider. Providers are spread over `services`
/// services.
pub fn provider(number: usize, services: usize) -> String {
    let service = format!("com.example.shop.Service{}", number % services);
    format!(
        "/dubbo/{service}/providers/dubbo%3A%2F%2Fhost-{number}.test%3A20880%2F{service}\
         %3Fanyhost%3Dtrue%26application%3Dshop%26deprecated%3Dfalse%26dubbo%3D2.0.2\
         %26dynamic%3Dtrue%26generic%3Dfalse%26interface%3D{service}%26metadata-type%3Dremote\
         %26methods%3Dcreate%2Cfind%2Cupdate%26pid%3D{number}%26release%3D2.7.23\
         %26side%3Dprovider%26timestamp%3D1700000000000"
    )
}

/// A ZooKeeper session. Dropping it deletes its ephemeral nodes.
pub struct Nodes(pub Connection);

impl Nodes {
    pub async fn connect(addresses: &[String]) -> Result<Self> {
        eventually("ZooKeeper grants a session", PATIENCE, async || {
            let address = fastrand::choice(addresses).context("no server")?;
            let server = Target::parse(&format!("http://{address}"))?;
            Ok(Self(Connection::open(&server, None, 0, usize::MAX).await?))
        })
        .await
    }

    /// Sends the requests, and fails if any of them fails.
    pub async fn send(&mut self, requests: impl IntoIterator<Item = Request>) -> Result<()> {
        for some in requests.into_iter().collect::<Vec<_>>().chunks(500) {
            for reply in self.0.call_all(some).await? {
                reply.success()?;
            }
        }
        Ok(())
    }

    /// Creates persistent nodes whose data is their path.
    pub async fn add(&mut self, paths: &[&str]) -> Result<()> {
        self.send(paths.iter().map(|path| create(path, path, Kind::Persistent))).await
    }

    /// Creates `/dubbo` and the parent nodes for the providers of `services` services.
    pub async fn add_services(&mut self, services: usize) -> Result<()> {
        let directories =
            (0..services).map(|number| format!("/dubbo/com.example.shop.Service{number}"));
        let directories = directories.flat_map(|service| [service.clone(), service + "/providers"]);
        self.add(&["/dubbo"]).await?;
        self.send(directories.map(|path| create(&path, "", Kind::Persistent))).await
    }

    pub async fn read(&mut self, aspect: NodePart, path: &str) -> Result<ReadOutcome> {
        let reply = self.0.call(Request::read(aspect, path.as_bytes(), false)).await?;
        Ok(reply.outcome(aspect)?)
    }

    pub async fn children(&mut self, path: &str) -> Result<Vec<String>> {
        let ReadOutcome::Children(names) = self.read(NodePart::Children, path).await? else {
            bail!("cannot list {path}");
        };
        names.iter().map(|name| Ok(format!("{path}/{}", str::from_utf8(name)?))).collect()
    }

    /// Reads the data and the children of each node, one request at a time.
    pub async fn tree(&mut self, root: &str) -> Result<Tree> {
        let mut tree = Tree::new();
        let mut due = vec![root.to_owned()];
        while let Some(path) = due.pop() {
            let ReadOutcome::Node(node) = self.read(NodePart::Data, &path).await? else {
                bail!("cannot read {path}");
            };
            due.extend(self.children(&path).await?);
            tree.insert(path, String::from_utf8(node.data.to_vec())?);
        }
        Ok(tree)
    }
}
