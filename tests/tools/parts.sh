# shellcheck shell=bash

# Calls `run_part` for each argument, even after a failure, and then prints the results. Fails if any
# part has failed.
run_parts() {
  local part started result results=() status=0
  for part in "$@"; do
    started=$SECONDS
    result=passed
    run_part "$part" || { result=FAILED; status=1; }
    results+=("$(printf '%-10s  %s in %d s' "$part" "$result" $((SECONDS - started)))")
  done
  printf '%s\n' "${results[@]}"
  return "$status"
}
