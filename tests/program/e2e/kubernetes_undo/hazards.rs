//! The rows of the table in which a careless undo would do new harm. Each is a few shell scripts,
//! in which `$N` is the name of the cell's namespace.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{PATIENCE, cases, eventually};

use super::case::Source;
use super::control_plane::{ControlPlane, printed_commands};
use super::operator::{Damage, Operator};

struct Hazard {
    name: &'static str,
    set_up: &'static str,
    accident: &'static str,
    /// Succeeds once the controllers have completed the accident.
    is_complete: &'static str,
    damage: Damage,
    /// Selects further keys, outside of the namespace.
    prefix: Option<&'static str>,
    /// What `undo` or kubectl must say as it fails. Empty if both must succeed.
    failure: &'static str,
    /// What the operator does about that failure. `$UNDO` is the last command of `undo`.
    remedy: &'static str,
    /// Succeeds if the cluster has ended right.
    check: &'static str,
}

const DELETION: Hazard = Hazard {
    name: "",
    set_up: "",
    accident: "",
    is_complete: "true",
    damage: Damage::OneDeletion,
    prefix: None,
    failure: "",
    remedy: "true",
    check: "",
};

const HAZARDS: [Hazard; 6] = [
    Hazard {
        name: "upgrade",
        set_up: r#"
            k create -f - <<END
{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
 "metadata": {"name": "$N.example.com"},
 "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "$N", "kind": "K$N"},
  "versions": [{"name": "v1", "served": true, "storage": true,
   "schema": {"openAPIV3Schema": {"type": "object"}}}]}}
END"#,
        accident: r#"
            k patch crd $N.example.com --type json --patch '[
              {"op": "replace", "path": "/spec/versions/0/storage", "value": false},
              {"op": "add", "path": "/spec/versions/-", "value": {"name": "v2", "served": true,
               "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}}]'"#,
        is_complete: r#"
            k delete $N new --ignore-not-found
            printf 'apiVersion: example.com/v2\nkind: K%s\nmetadata: {name: new}' $N | k create -f -
            etcdctl get /registry/example.com/$N/$N/new | grep '"apiVersion":"example.com/v2"'"#,
        damage: Damage::Changes,
        prefix: Some("/registry/apiextensions.k8s.io/customresourcedefinitions/"),
        failure: "storedVersions",
        check: "k get --raw /apis/example.com/v1/namespaces/$N/$N | grep new",
        ..DELETION
    },
    Hazard {
        name: "immutable",
        set_up: "k create configmap settings --from-literal a=good",
        accident: r#"k patch configmap settings --patch '{"data": {"a": "bad"}, "immutable": true}'"#,
        damage: Damage::Changes,
        failure: "immutable",
        remedy: "k delete configmap settings; $UNDO --yes",
        check: "k get configmap settings --output yaml | grep 'a: good'",
        ..DELETION
    },
    Hazard {
        name: "uninstall",
        set_up: r#"
            k create configmap older
            mkdir -p $N/templates
            printf 'apiVersion: v2\nname: web\nversion: 1.0.0\n' > $N/Chart.yaml
            for object in 'configmap web' 'secret generic web' 'service clusterip web --tcp 80' \
              'serviceaccount web' "clusterrole $N --verb get --resource nodes"; do
              echo ---; k create $object --dry-run=client --output yaml
            done > $N/templates/all.yaml
            helm install web ./$N --namespace $N
            k delete configmap older"#,
        accident: "helm uninstall web --namespace $N",
        check: "helm status web --namespace $N | grep 'STATUS: deployed'
                k get configmap/web secret/web service/web serviceaccount/web clusterrole/$N
                test -z $(k get configmap older --ignore-not-found --output name)",
        ..DELETION
    },
    // The controller manager deletes a host path only under /tmp.
    Hazard {
        name: "disk",
        set_up: r#"
            TMPDIR=/tmp mktemp -d > $N.path
            k create configmap settings
            k create -f - <<END
{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "$N"},
 "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "$N",
  "persistentVolumeReclaimPolicy": "Delete", "hostPath": {"path": "$(cat $N.path)"}}}
{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
 "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "$N",
  "resources": {"requests": {"storage": "1Gi"}}}}
END
            k wait --for 'jsonpath={.status.phase}=Bound' pvc/data --timeout 60s"#,
        accident: "k delete namespace $N --wait=false",
        is_complete: "test ! -e $(cat $N.path)
                 test -z $(k get namespace/$N pv/$N --ignore-not-found --output name)",
        failure: "probably its disk too",
        check: "k get configmap settings
                test -z $(k get pvc/data pv/$N --ignore-not-found --output name)",
        ..DELETION
    },
    Hazard {
        name: "address",
        set_up: "k create service nodeport old --tcp 80",
        accident: "
            port=$(k get service old --output 'jsonpath={.spec.ports[0].nodePort}')
            k delete service old
            k create service nodeport new --tcp 80 --node-port $port",
        failure: "another object has the node port",
        remedy: "etcd-syncer show --snapshot nightly.db --pattern /registry/services/specs/$N/old |
                 grep -v nodePort: | k create -f -",
        check: "k get services --output 'jsonpath={.items[*].spec.ports[0].nodePort}' |
                { read -r new old || true; test $new != $old; }",
        ..DELETION
    },
    Hazard {
        name: "pod",
        set_up: "k create configmap settings
                 k create serviceaccount task
                 k run task --image task --overrides '{\"spec\": {\"serviceAccountName\": \"task\"}}'",
        accident: "k delete namespace $N --wait=false",
        is_complete: "test -z $(k get namespace $N --ignore-not-found --output name)",
        failure: "may run a second time",
        remedy: "test -z $(k get pods --output name)
                 $UNDO --yes --force --pattern /registry/pods/$N/task",
        check: "k get configmap/settings pod/task",
        ..DELETION
    },
];

pub(super) struct Cell {
    hazard: &'static Hazard,
    source: Source,
    namespace: String,
}

/// By default, the sources take turns.
pub(super) fn table(sources: &[Source]) -> Vec<Cell> {
    let mut table = Vec::new();
    for shift in cases(&[0, 1, 2]) {
        for (row, hazard) in HAZARDS.iter().enumerate() {
            let source = sources[(row + shift) % sources.len()];
            let namespace = format!("{}{source:?}", hazard.name).to_lowercase();
            table.push(Cell { hazard, source, namespace });
        }
    }
    table
}

impl Cell {
    async fn run(&self, plane: &ControlPlane, script: &str) -> Result<String> {
        let start = format!(
            "N={}; export ETCDCTL_ENDPOINTS={}; k() {{ kubectl --namespace $N \"$@\"; }}",
            self.namespace,
            plane.etcd.endpoints()
        );
        plane.terminal.run(&format!("{start}\n{script}"), "").await
    }

    pub(super) async fn set_up(&self, plane: &ControlPlane) -> Result<()> {
        self.run(plane, &format!("k create namespace $N\n{}", self.hazard.set_up)).await.map(drop)
    }

    pub(super) async fn start_accident(&self, plane: &ControlPlane) -> Result<()> {
        self.run(plane, self.hazard.accident).await.map(drop)
    }

    pub(super) async fn wait_for_damage(&self, plane: &ControlPlane) -> Result<()> {
        let damage = async || self.run(plane, self.hazard.is_complete).await.map(drop);
        eventually("the accident is complete", PATIENCE, damage).await
    }

    /// Runs the last printed command of `undo` and its steps, and then deals with the failure.
    pub(super) async fn recover(&self, operator: &Operator<'_>) -> Result<()> {
        let Hazard { damage, prefix, failure, remedy, .. } = self.hazard;
        let name = &self.namespace;
        let prefix = prefix.map(|prefix| format!(" --prefix={prefix}{name}")).unwrap_or_default();
        let selection = format!("--namespace={name}{prefix}");
        let mut commands = operator.undo_commands(self.source, &selection, *damage).await?;
        let undo = commands.pop().context("no command")?;
        let output = operator.run(&format!("{undo} --yes")).await?;
        let steps = printed_commands(&output.stdout, "kubectl");
        output.assert_code((!failure.is_empty()).into())?;
        let mut said = output.stdout.clone();
        for step in &steps {
            said += &self.run(operator.plane, &format!("! {step}")).await?;
        }
        ensure!(steps.is_empty() != (*damage == Damage::Changes), "{said}");
        assert_contains_all(&said, &[failure])?;
        self.run(operator.plane, &format!("UNDO='{undo}'\n{remedy}")).await.context(said).map(drop)
    }

    pub(super) async fn check(&self, plane: &ControlPlane) -> Result<()> {
        self.run(plane, self.hazard.check).await.map(drop)
    }
}
