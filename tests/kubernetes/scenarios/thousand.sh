# shellcheck shell=bash
# Installs a release of 1,000 stopped streams like the manual's, and measures its largest objects.

step "install"
use_namespace sync
kubectl apply --filename "$ROOT/tests/kubernetes/prometheus-operator.yaml"
manual_block "Flat values" | yq 'del(.streams) | .defaults.stopped = true' > defaults.yaml
{
  echo 'networkPolicy: {statusFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]}'
  echo 'monitoring: {serviceMonitor: {enabled: true}, prometheusRule: {enabled: true}, dashboard: {enabled: true}}'
  echo streams:
  for number in {1..1000}; do
    primary=10.$((number / 250)).$((number % 250))
    standby=10.$((number / 250 + 100)).$((number % 250))
    cat << END
  cluster-$number:
    config:
      primary-peer-urls: https://$primary.1:2380,https://$primary.2:2380,https://$primary.3:2380
      primary-endpoints: https://$primary.1:2379,https://$primary.2:2379,https://$primary.3:2379
      standby-endpoints: https://$standby.1:2379,https://$standby.2:2379,https://$standby.3:2379
      standby-peer-urls: https://$standby.1:2380,https://$standby.2:2380,https://$standby.3:2380
END
  done
} > streams.yaml
helm install dr deploy/helm/etcd-syncer --values defaults.yaml --values streams.yaml
expect StatefulSets 1000 "$(kubectl get statefulsets --output name | wc -l)"

step "measure"
secret=$(kubectl get secret sh.helm.release.v1.dr.v1 --output 'jsonpath={.data.release}' | base64 -d | wc -c)
# Only streams that are not stopped have a rule.
helm template dr deploy/helm/etcd-syncer --values defaults.yaml --values streams.yaml \
  --set defaults.stopped=false --show-only templates/monitoring.yaml |
  kubectl apply --server-side --force-conflicts --filename -
rule=$(kubectl get prometheusrule dr --output json | jq -c . | wc -c)
echo "Helm's release Secret: $((secret / 1024)) KiB; the PrometheusRule: $((rule / 1024)) KiB"
