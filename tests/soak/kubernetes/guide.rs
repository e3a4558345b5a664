//! Runs the commands of `docs/guides/kubeadm.md` verbatim, with kubeadm on two simulated
//! machines. The test starts the pods in place of a kubelet, and the control plane consists only of
//! etcd and the API server.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{ApiServer, Version, binary, eventually};
use serde_json::Value;

use super::machine::{Machine, pair};

const SOON: Duration = Duration::from_secs(120);
const ENDPOINT: &str = "api.example.com";
const NODES: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const OTHER: &str = "10.1.0.1";

/// The `kubeadm init` configuration of the original cluster on the first machine.
const CLUSTER: &str = "\
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint:
  advertiseAddress: 10.0.0.1
nodeRegistration:
  name: a1
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.36.3
controlPlaneEndpoint: api.example.com:6443
";
const PREPARE: &str = "\
kubeadm init phase certs all --config cluster.yaml
kubeadm init phase kubeconfig all --config cluster.yaml
kubeadm init phase etcd local --config cluster.yaml
kubeadm init phase control-plane all --config cluster.yaml";
const FINISH: &str = "\
kubectl --kubeconfig /etc/kubernetes/super-admin.conf create clusterrolebinding \
  kubeadm:cluster-admins --clusterrole=cluster-admin --group=kubeadm:cluster-admins
kubeadm init phase upload-config kubeadm --config cluster.yaml";
/// A command of the guide that is skipped, because it needs a kubelet.
const KUBELET: &str = "kubeadm init phase kubelet-start --config kubeadm.yaml\n";

/// The guide's shell blocks for one machine, in order.
fn blocks(machine: &str) -> Vec<String> {
    let guide = include_str!("../../../docs/guides/kubeadm.md");
    let begin = format!("```sh\n# on {machine}\n");
    let blocks = guide.split(&begin).skip(1);
    let blocks = blocks.filter_map(|rest| rest.split("```").next());
    blocks.map(str::to_owned).collect()
}

async fn fill(work: &Path) -> Result<()> {
    let bin = work.join("bin");
    std::fs::create_dir(&bin)?;
    let kubernetes = ApiServer::binaries().await?;
    for program in ["kube-apiserver", "kubeadm", "kubectl"] {
        symlink(kubernetes.join(program), bin.join(program))?;
    }
    let etcd = Version::V3_6.binaries()?;
    symlink(etcd.etcd, bin.join("etcd"))?;
    symlink(etcd.etcdctl, bin.join("etcdctl"))?;
    symlink(etcd.etcdutl.context("etcdutl")?, bin.join("etcdutl"))?;
    symlink(binary(), bin.join("etcd-syncer"))?;
    let deploy = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy");
    symlink(deploy, work.join("deploy"))?;
    std::fs::write(work.join("cluster.yaml"), CLUSTER)?;
    Ok(())
}

async fn start_api_server(machine: &mut Machine) -> Result<()> {
    machine.run_static_pod("kube-apiserver")?;
    let ready = eventually("the API server is ready", SOON, async || {
        let ready = "kubectl --kubeconfig /etc/kubernetes/super-admin.conf get --raw /readyz";
        machine.shell(ready).map(drop)
    });
    ready.await.with_context(|| machine.logs())
}

/// Runs the first container of the applied StatefulSet, as this node's kubelet would.
fn run_instance(machine: &mut Machine) -> Result<()> {
    let get = "kubectl -n kube-system get -o json";
    let set: Value =
        serde_json::from_str(&machine.shell(&format!("{get} statefulset etcd-syncer"))?)?;
    let pod = &set["spec"]["template"]["spec"];
    let volumes = pod["volumes"].as_array().context("volumes")?;
    let config = volumes.iter().find(|volume| volume["name"] == "config");
    let config = config.and_then(|volume| volume["configMap"]["name"].as_str());
    let config = config.context("a configuration")?;
    let config: Value =
        serde_json::from_str(&machine.shell(&format!("{get} configmap {config}"))?)?;
    let config = config["data"]["etcd-syncer.yaml"].as_str();
    machine.write("etcd-syncer/etcd-syncer.yaml", config.context("a file")?)?;

    let container = &pod["containers"][0];
    let mut command = machine.command("etcd-syncer");
    for arg in container["args"].as_array().context("args")? {
        command.arg(arg.as_str().context("an argument")?);
    }
    let mut variables = BTreeMap::new();
    for variable in container["env"].as_array().context("env")? {
        let name = variable["name"].as_str().context("a name")?;
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("status.hostIP") => NODES[0].to_owned(),
            Some("metadata.name") => "etcd-syncer-0".to_owned(),
            Some("metadata.namespace") => "kube-system".to_owned(),
            Some("metadata.annotations['etcd-syncer-service']") => "etcd-syncer".to_owned(),
            Some(other) => anyhow::bail!("unsupported field {other}"),
            // As in Kubernetes, a value can refer only to variables defined before it.
            None => variables.iter().fold(
                variable["value"].as_str().context("a value")?.to_owned(),
                |text, (name, value): (&String, &String)| {
                    text.replace(&format!("$({name})"), value)
                },
            ),
        };
        command.env(name, &value);
        variables.insert(name.to_owned(), value);
    }
    machine.run("etcd-syncer", command)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guide_for_kubernetes_leads_to_a_new_control_plane() -> Result<()> {
    let directory = tempfile::tempdir()?;
    fill(directory.path()).await?;
    let [mut a1, mut b1] = pair(directory.path(), [&NODES, &[OTHER]])?;
    a1.resolve(ENDPOINT, NODES[0])?;
    b1.resolve(ENDPOINT, NODES[0])?;
    a1.shell(PREPARE)?;
    a1.run_static_pod("etcd")?;
    start_api_server(&mut a1).await?;
    a1.shell(FINISH)?;

    let on_a1 = blocks("a1");
    let on_b1 = blocks("b1");
    ensure!(on_a1.len() == 2 && on_b1.len() == 3, "{on_a1:?} {on_b1:?}");
    a1.shell(&on_a1[0])?;
    ensure!(on_b1[0].ends_with(KUBELET), "{}", on_b1[0]);
    b1.shell(&on_b1[0].replace(KUBELET, ""))?;
    b1.run_static_pod("etcd")?;
    a1.shell(&on_a1[1])?;
    run_instance(&mut a1)?;
    a1.shell("kubectl create configmap late --from-literal=a=b")?;
    let follows = eventually("the standby has the last object", SOON, async || {
        let get = "etcdctl --cacert=/etc/kubernetes/pki/etcd/ca.crt \
                   --cert=/etc/kubernetes/pki/etcd/peer.crt \
                   --key=/etc/kubernetes/pki/etcd/peer.key \
                   get --keys-only /registry/configmaps/default/late";
        let found = b1.shell(get)?;
        ensure!(found.contains("late"), "{}", a1.shell("etcd-syncer status")?);
        Ok(())
    });
    follows.await.with_context(|| a1.logs())?;

    a1.kill_all()?;
    let promoted = b1.shell(&on_b1[1].replace("promote", "promote --yes"))?;
    println!("{promoted}");
    b1.resolve(ENDPOINT, OTHER)?;
    start_api_server(&mut b1).await?;
    let found = b1.shell("kubectl get configmap late -o jsonpath={.data.a}")?;
    ensure!(found == "b", "{found}");
    b1.shell(&on_b1[2]).map(drop)
}
