# Everything a person or CI runs. `make test` and `make demo` set up what they need.

.PHONY: help setup build dist lint fast test check demo bench soak monitoring page

CARGO ?= cargo
# More than there are processors, as most tests wait for clusters much of their time.
TEST_THREADS ?= 4
# How long random histories are made on real clusters by `make soak`, beside what it does anyway.
MINUTES ?= 10

help:
	@echo "make demo    replicate a real etcd cluster into another one, lose the first, and go on"
	@echo "make fast    the tests that run no etcd; ONLY=pipeline: those with that word in their path"
	@echo "make lint    the formatters and linters of all languages"
	@echo "make test    all tests, on real etcd 3.4, 3.5, 3.6 and 3.7"
	@echo "make check   lint and test"
	@echo "make bench   rates, lag and promotion times beside etcdctl make-mirror; BENCH=--help"
	@echo "make soak    what a learner costs its primary, kills and losses by the hundred, and"
	@echo "             MINUTES=$(MINUTES) of random histories"
	@echo "make page    the status page in a real browser: pictures, and errors of accessibility"
	@echo "make monitoring    the alerts by promtool, without anything else"
	@echo "make build   the release binary, target/release/etcd-syncer"
	@echo "make dist    a static binary, a tarball and a Debian package, in target/dist"

setup:
	@tests/setup.sh

build:
	@tests/setup.sh build
	$(CARGO) build --release

dist:
	@tests/setup.sh build
	deploy/dist.sh $(MACHINE)

lint:
	@tests/setup.sh lint
	tests/lint/run.sh
	$(CARGO) fmt --check
	$(CARGO) clippy --all-targets -- -D warnings
	$(CARGO) clippy --test demo --test bench --test soak -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --no-deps

fast:
	@tests/setup.sh build
	$(CARGO) test --lib --test fast -- --test-threads=$(TEST_THREADS) $(ONLY)

test: setup
	$(CARGO) test --no-fail-fast -- --test-threads=$(TEST_THREADS)

check: lint test

demo:
	@tests/setup.sh build
	@tests/demo/run.sh

bench: setup
	$(CARGO) test --release --test bench -- $(BENCH)

soak: setup
	@tests/setup.sh soak
	CGO_ENABLED=0 go -C tests/soak/kubernetes/clients vet -trimpath .
	$(CARGO) test --release --test soak -- --test-threads=1 --nocapture
	ETCD_SYNCER_TEST_RELEASES=all \
	  $(CARGO) test --release --test main -- --test-threads=$(TEST_THREADS) real::
	ETCD_SYNCER_TEST_RELEASES=all ETCD_SYNCER_TEST_OPERATIONS=20000 \
	  $(CARGO) test --release --test main -- --test-threads=1 --nocapture \
	  random_work a_backlog_of a_cut_log_is
	ETCD_SYNCER_TEST_LEASES=50000 \
	  $(CARGO) test --release --test main leases_of_living -- --nocapture
	ETCD_SYNCER_TEST_LOSSES=20 \
	  $(CARGO) test --release --test main replay::lost -- --test-threads=1 --nocapture
	ETCD_SYNCER_TEST_MINUTES=$(MINUTES) ETCD_SYNCER_TEST_RELEASES=all \
	  $(CARGO) test --release --test main histories::random -- --test-threads=1 --nocapture

monitoring:
	promtool=$$(tests/monitoring/install.sh) && cd deploy/monitoring && \
	  $$promtool check rules alerts.yaml && $$promtool test rules alerts_test.yaml

# Needs Node.js and Chromium (CHROMIUM=/path/to/it).
page:
	cd tests/page && npm install --no-audit --no-fund && node look.mjs ../../target/page
