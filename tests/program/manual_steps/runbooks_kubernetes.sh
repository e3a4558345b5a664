# shellcheck shell=bash
# An administrator without an archive undoes a deleted namespace and a bad release, on a control
# plane that has the paths and the certificates of kubeadm.

PATH=$("$REPOSITORY/tests/kubernetes/control-plane.sh"):$PATH
pki=/etc/kubernetes/pki/etcd
mkdir -p $pki
new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1)
openssl req -x509 "${new_key[@]}" -subj /CN=ca -keyout $pki/ca.key -out $pki/ca.crt
for name in server healthcheck-client; do
  openssl req -x509 "${new_key[@]}" -subj "/CN=$name/O=system:masters" -CA $pki/ca.crt -CAkey $pki/ca.key \
    -keyout "$pki/$name.key" -out "$pki/$name.crt" -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
done
url=https://127.0.0.1:2379
etcd --data-dir /var/lib/etcd --listen-client-urls $url --advertise-client-urls $url --client-cert-auth \
  --trusted-ca-file $pki/ca.crt --cert-file $pki/server.crt --key-file $pki/server.key --unsafe-no-fsync > etcd.log 2>&1 &
kube-apiserver --etcd-servers=$url --etcd-cafile=$pki/ca.crt --etcd-certfile=$pki/server.crt --etcd-keyfile=$pki/server.key \
  --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16 \
  --tls-cert-file=$pki/server.crt --tls-private-key-file=$pki/server.key --client-ca-file=$pki/ca.crt \
  --service-account-issuer=test --service-account-key-file=$pki/server.crt --service-account-signing-key-file=$pki/server.key \
  --disable-admission-plugins=ServiceAccount --etcd-compaction-interval=0 > api.log 2>&1 &
export KUBECONFIG=/etc/kubernetes/admin.conf HOME=$PWD
kubectl config set-cluster c --server https://127.0.0.1:6443 --certificate-authority $pki/ca.crt
kubectl config set-credentials u --client-certificate $pki/server.crt --client-key $pki/server.key
kubectl config set-context x --cluster c --user u
kubectl config use-context x
eventually kubectl get --raw /readyz

# The controller manager exits when it loses its lease, and a kubelet would start it again.
while true; do
  kube-controller-manager --kubeconfig $KUBECONFIG --secure-port=0 --flex-volume-plugin-dir=flex \
    --controllers=namespace,garbagecollector,deployment,replicaset >> controllers.log 2>&1 || sleep 1
done &

runs() {
  [ "$(kubectl -n shop get pods --output 'jsonpath={.items[*].spec.containers[0].image}')" = "$1" ]
}

# A copy has a write once etcd has committed it to the file, within 100 ms.
is_in_file() {
  cp /var/lib/etcd/member/snap/db probe.db
  prints "$1" etcd-syncer history --snapshot probe.db --namespace shop
}

kubectl create namespace shop
kubectl -n shop create deployment web --image good
eventually runs good
uid=$(kubectl -n shop get deployment web --output 'jsonpath={.metadata.uid}')
kubectl delete namespace shop --timeout 60s
eventually is_in_file 'deleted +"/registry/namespaces/shop"'

page deploy/runbooks/undo.md
run_block "snap/db now.db"
run_block "--cacert"
undo=$(grep -h '^ *etcd-syncer undo' .steps/*.out)
prints controllers-running eval "$undo"
run_block "sleep 15"
eval "$undo" > undo.out
eval "$(grep '^ *kubectl' undo.out)"
eventually runs good
prints "$uid" kubectl -n shop get deployment web --output yaml

# A bad release needs no pause, and two commands.
first=$(kubectl -n shop set image deployment/web '*=bad' --output 'jsonpath={.metadata.resourceVersion}')
eventually prints bad kubectl -n shop get pods --output yaml
eventually is_in_file "revision $first "
cp probe.db now.db
if eval "$(sed -E "s/--until-revision=[0-9]+/--changes=$first/" <<< "$undo")" > undo.out; then exit 1; fi
eval "$(grep '^ *kubectl' undo.out)"
prints '^good$' kubectl -n shop get deployment web --output 'jsonpath={.spec.template.spec.containers[0].image}'
run_block "# Resume"
