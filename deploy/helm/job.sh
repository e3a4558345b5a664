#!/usr/bin/env bash
#
# Runs an etcd-syncer command as a Job with the settings of one stream of an installed release.
# Prints the command's output and exits with its exit code. The stream's pods need not be running.
#
#   deploy/helm/job.sh RELEASE STREAM COMMAND [OPTION...]
#
# The namespace is $HELM_NAMESPACE, or that of the current context. A Job cannot prompt, so pass
# --yes to commands that ask for confirmation. Interrupting this script does not stop the Job.
set -euo pipefail

if (($# < 3)); then
  echo "usage: $0 RELEASE STREAM COMMAND [OPTION...]" >&2
  exit 64
fi
release=$1
settings=(--set-literal "job.stream=$2")
shift 2
index=0
for argument in "$@"; do
  settings+=(--set-literal "job.args[$((index++))]=$argument")
done

namespace=$(helm env HELM_NAMESPACE)
kubectl=(kubectl --namespace "$namespace" ${HELM_KUBECONTEXT:+--context "$HELM_KUBECONTEXT"})
values=$(helm get values "$release" --all --output json)
# Only the user's own values still have each null that removes a default.
overrides=$(helm get values "$release" --output json)
manifest=$(helm template "$release" "$(dirname "$0")/etcd-syncer" --namespace "$namespace" \
  --values <(echo "$values") --values <(echo "$overrides") "${settings[@]}" \
  --show-only templates/job.yaml)
job=$("${kubectl[@]}" create --output name --filename - <<< "$manifest")
echo "created $job" >&2

pod_field() {
  "${kubectl[@]}" get pods --selector "job-name=${job#*/}" --output "jsonpath={.items[*].$1}"
}

deadline=$((SECONDS + 300))
until [[ $(pod_field status.phase) =~ Running|Succeeded|Failed ]]; do
  if ((SECONDS > deadline)); then
    "${kubectl[@]}" describe "$job" >&2
    "${kubectl[@]}" describe pods --selector "job-name=${job#*/}" >&2
    # Otherwise the command could still run, at a time when nobody expects it.
    "${kubectl[@]}" delete "$job" >&2
    echo "$job did not start within 5 minutes" >&2
    exit 1
  fi
  sleep 1
done
"${kubectl[@]}" logs --follow --container etcd-syncer "$job"
while [[ $(pod_field status.phase) == Running ]]; do
  sleep 1
done
code=$(pod_field 'status.containerStatuses[0].state.terminated.exitCode')
exit "${code:-1}"
