# The entry points for developers and CI.

TARGETS = setup build static-binary notices dist image release gate publish lint fast chart test test-rest \
  test-all check demo bench soak soak-kubernetes monitoring page
.PHONY: help prerequisites $(TARGETS)

CARGO ?= cargo
# How many tests run at once, in place of the number in .config/nextest.toml.
TEST_THREADS =
NEXTEST = tests/tools/nextest.sh $(if $(TEST_THREADS),--test-threads=$(TEST_THREADS))
# The architecture for `make dist`, `make image` and `make release`: x86_64 or aarch64.
MACHINE ?= $(shell uname -m)
ARCHITECTURE = $(if $(filter aarch64,$(MACHINE)),arm64,amd64)
# An existing static binary for `make image`, `make bench` and `make soak`, in place of a new one.
BINARY =
# REGISTRY/NAME of a release's image, which the release's chart pulls and `make publish` pushes.
IMAGE_REPOSITORY =
# Registries accept only lower case, unlike the names of GitHub's repositories.
LOWER_REPOSITORY = $(shell echo '$(IMAGE_REPOSITORY)' | tr A-Z a-z)
BUILT_BINARY = target/dist/etcd-syncer-linux-$(ARCHITECTURE)
STATIC_BINARY = $(or $(BINARY),$(BUILT_BINARY))
NOTICES = target/dist/etcd-syncer-third-party-notices.txt
VERSION = $(shell sed -n 's/^version = "\(.*\)"$$/\1/p' Cargo.toml)
RELEASE = target/dist/etcd-syncer-$(VERSION)-linux-$(ARCHITECTURE)
CHECKSUMS = cd target/dist && sha256sum etcd-syncer* > SHA256SUMS && ls -l etcd-syncer*
# The parts of `make soak` and `make gate`; all by default.
PARTS =
# The scenarios for `make soak-kubernetes`; all by default.
SCENARIOS =

help:
	@echo "make demo    replicate a real etcd cluster, and move a client with its watch and lock"
	@echo "make fast    the tests that run no etcd; ONLY=pipeline: those with that word in their path"
	@echo "make lint    the formatters and linters of all languages"
	@echo "make test    unit tests, and the main promises on one real etcd; ETCD=3.6 selects its version"
	@echo "make test-all    all tests, most of them on real etcd 3.4 to 3.7; needs root; also takes ONLY"
	@echo "make check   lint and test-all"
	@echo "make bench   rates, lag and promotion times beside etcdctl make-mirror; BENCH=--help"
	@echo "make soak    hours of faults and measurements; SIZE=short; PARTS=histories: one part"
	@echo "make soak-kubernetes    the image and the chart on a real cluster; needs root"
	@echo "make chart   lint and render the Helm chart and the kustomize overlays"
	@echo "make page    the status page in a real browser: pictures, and errors of accessibility"
	@echo "make monitoring    the alerts by promtool, without anything else"
	@echo "make build   the release binary, target/release/etcd-syncer"
	@echo "make dist    a static binary, a tarball and a Debian package, in target/dist"
	@echo "make image   an OCI image, in target/image; BINARY=FILE uses an existing static binary"
	@echo "make release dist, and the image, the chart and a bill of materials, in target/dist"
	@echo "make gate    release, check, and tests of the packages and of the shipped binary"

# Before any work, one step checks and installs the tools of all targets on the command line.
$(TARGETS) target/notices.txt: | prerequisites
prerequisites:
	@tests/tools/setup.sh $(MAKECMDGOALS)

build:
	$(CARGO) build --release

static-binary:
	deploy/static-binary.sh $(MACHINE) $(BUILT_BINARY)

# After the build, which empties target/dist for a new commit.
notices: target/notices.txt $(if $(BINARY),,static-binary)
	install -D -m 644 $< $(NOTICES)

target/notices.txt: Cargo.toml Cargo.lock deny.toml tests/tools/tool.sh deploy/notices.sh $(wildcard deploy/notices/* src/*/Cargo.toml)
	deploy/notices.sh $@

dist: static-binary notices
	deploy/package.sh $(BUILT_BINARY) $(NOTICES) $(ARCHITECTURE) target/dist target/dist/native
	mkdir -p target/dist/data
	deploy/ca-roots.sh target/dist/ca-roots || echo "no CA roots: the container image cannot be built" >&2
	$(CHECKSUMS)

image: notices
	deploy/image.sh $(STATIC_BINARY) $(NOTICES)

release: dist
	IMAGE=$(if $(IMAGE_REPOSITORY),$(LOWER_REPOSITORY):$(VERSION),$(IMAGE)) \
	  deploy/image.sh $(BUILT_BINARY) $(NOTICES) $(RELEASE).oci.tar
	deploy/sbom.sh $(MACHINE) $(RELEASE).cdx.json
	deploy/chart.sh target/dist $(LOWER_REPOSITORY)
	$(CHECKSUMS)

gate: release
	tests/gate/run.sh $(ARCHITECTURE) $(PARTS)

# For the release workflow, which has collected the files of both architectures.
publish:
	$(CHECKSUMS)
	deploy/publish.sh "$(TAG)" $(VERSION)
	deploy/push-image.sh target/dist/etcd-syncer-$(VERSION).tgz target/dist/*.oci.tar

# There are no examples, but with `--examples`, `cargo doc` reuses the dependencies that clippy has checked.
lint:
	tests/lint/run.sh
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	$(CARGO) clippy --workspace --test demo --test bench --test soak -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --no-deps --workspace --lib --examples

fast:
	NEXTEST_PROFILE=fast $(NEXTEST) --lib --test fast --test bad_input $(ONLY)

chart:
	tests/kubernetes/chart.sh

# ONLY selects among all tests.
ifeq ($(ONLY),)
test:
	@tests/tools/first-tests.sh
else
test: test-all
endif

# The tests that `test` leaves out.
test-rest:
	tests/tools/share-processors.sh $(NEXTEST) $(ONLY) \
	  --filterset 'not (kind(lib) or binary(bad_input) or test(e2e::main_promises::))'

test-all:
	tests/tools/share-processors.sh $(NEXTEST) $(ONLY)

check: lint test-all

demo:
	@tests/demo/run.sh

bench: $(if $(BINARY),,static-binary)
	ETCD_SYNCER_TEST_BINARY=$(abspath $(STATIC_BINARY)) $(CARGO) test --workspace --test bench -- $(BENCH)

soak: $(if $(BINARY),,static-binary)
	CGO_ENABLED=0 go -C tests/soak/kubernetes/clients vet -trimpath .
	tests/soak/run.sh $(STATIC_BINARY) $(PARTS)

soak-kubernetes: image
	tests/kubernetes/soak.sh target/image/etcd-syncer-$(ARCHITECTURE).tar $(SCENARIOS)

monitoring:
	promtool=$$(tests/tools/monitoring/install.sh) && cd deploy/monitoring && \
	  $$promtool check rules alerts.yaml && $$promtool test rules alerts_test.yaml alerts_days_test.yaml

# Needs Node.js and Chromium (CHROMIUM=/path/to/it).
page:
	cd tests/page && npm install --no-audit --no-fund && node look.mjs ../../target/page
