#!/usr/bin/env bash
# Lints everything but Rust's sources. `tests/tools/setup.sh lint` installs the linters.
set -euo pipefail
cd "$(dirname "$0")/../.."

files() {
  git ls-files -z --cached --others --exclude-standard -- "$@"
}

files '*.sh' .ci/run 'deploy/debian/p*' | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
"$(tests/tools/tool.sh actionlint)"
tests/lint/dependencies.sh
files '*.py' | xargs -0 -r pyflakes3
files '*.js' '*.mjs' | xargs -0 tests/lint/node_modules/.bin/eslint --config tests/lint/eslint.config.mjs

dubbo=$(tests/tools/zookeeper/install.sh dubbo)
files '*.java' | xargs -0 javac -Xlint:all,-path -Werror -proc:none -cp "$dubbo/*" -d target/java

unformatted=$(files '*.go' | xargs -0 gofmt -l)
if [ -n "$unformatted" ]; then
  echo "run gofmt -w on: $unformatted" >&2
  exit 1
fi
CGO_ENABLED=0 go vet -trimpath src/kubernetes/display/generate.go
# `make soak` vets the clients of Kubernetes, whose libraries take minutes to compile.
CGO_ENABLED=0 go -C tests/soak/clients vet -trimpath ./...
