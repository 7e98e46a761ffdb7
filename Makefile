# What people and CI run.
SHELL := /bin/bash

# Always --workspace and the release profile: for other selections cargo chooses other features of shared crates, and builds most of them again.

# deploy/compiler: what makes the first build of RocksDB and every link faster. ~/.cargo/bin: rustup's place, for a Rust that was installed a moment ago.
export PATH := $(CURDIR)/deploy/compiler:$(PATH):$(HOME)/.cargo/bin
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# clang needs half of gcc's time for RocksDB, and with ccache the second time takes a minute. Another compiler would build it anew.
CCACHE := $(shell command -v ccache >/dev/null && echo 'ccache ')
ifeq ($(origin CXX),default)
export CXX := unity-clang++
endif
ifeq ($(origin CC),default)
export CC := $(CCACHE)clang
endif

# How we compile while we work, see .config/quick.toml.
QUICK := --config .config/quick.toml
# How the released binary is compiled, see .config/lto.toml.
LTO := --config .config/lto.toml
# Says how far RocksDB is, the first time.
CARGO := deploy/progress.sh cargo

.PHONY: help build build-lto install cluster cluster-down clean-cluster tidy check test verify bench bench-alerts flood programs programs-failover programs-discovery compare grafana-test acceptance fuzz jepsen jepsen-clean sim seeded-bugs cluster-netns cluster-netns-down ui ui-dev ui-test ui-budgets dashboards package image hosts

help:
	@echo 'make cluster        three nodes that scrape this machine, and a load balancer'
	@echo 'make cluster-down   stop them;  make clean-cluster  stop them and remove their data'
	@echo 'make package        a .deb, a tarball that runs anywhere, checksums and a bill of materials'
	@echo 'make image          an OCI image'
	@echo 'make hosts          tries the packages on four Debian hosts in containers, from nothing to a restored backup, and every command of the documents; needs root'
	@echo 'make tidy           formatting and house rules alone, in seconds'
	@echo 'make check          formatting, house rules, unit and property tests: for every change'
	@echo 'make test           all tests, with clusters of real processes, and the page in Chromium where that is installed'
	@echo 'make verify         clippy, documentation, dependencies'
	@echo 'make ui             builds the web page (needs Node); make ui-dev serves it while you write; make ui-test tests it in Chromium, make ui-budgets measures it'
	@echo 'make dashboards     FOLDER=… draws every panel of a folder of Grafana dashboards, and compares it with what the libraries of Grafana compute'
	@echo 'make bench          Tern, VictoriaMetrics and Prometheus side by side (BENCH_ARGUMENTS=…)'
	@echo 'make bench-alerts   20 000 alerts for Tern and for Alertmanager, side by side (BENCH_ARGUMENTS=…)'
	@echo 'make flood          floods one node on loopback for ten minutes, by its routes, targets and discovery; others must still be served (FLOOD_ARGUMENTS=…)'
	@echo 'make programs       installs real programs at pinned versions, runs them against Tern and compares what arrived (PROGRAMS=names, or --quick for those of CI)'
	@echo 'make programs-failover   real senders write for MINUTES=10 while nodes are killed; nothing acknowledged may be missing, nothing twice (PROGRAMS=names)'
	@echo 'make programs-discovery  Tern and Prometheus must discover the same targets in a real Kubernetes API server and a real Consul'
	@echo "make compare        the same samples, over 9 000 queries and the same alerts for Tern and for today's Prometheus and Alertmanager; lists the differences"
	@echo "make grafana-test   Grafana's own Prometheus data source from npm against three nodes"
	@echo 'make fuzz           every fuzz target for SECONDS=60'
	@echo 'make cluster-netns  three nodes in network namespaces to be partitioned by hand (jepsen/partition.sh); cluster-netns-down stops them'
	@echo 'make jepsen         a cluster hurt at random for MINUTES=10 and judged (SEED=, NODES=3|5, JEPSEN_ARGUMENTS=…); needs root'
	@echo 'make sim            SEEDS=1000 simulated clusters, from FIRST=0 on; SEED=7 repeats one and prints what happened'
	@echo 'make seeded-bugs    patches bugs into the source, one after the other, and shows which seed finds each (BUGS=names)'
	@echo 'make acceptance     ten minutes beside a real Prometheus: it writes while nodes restart, and both scrape the same'

install:
	@deploy/install.sh

# The web page. Its built files are committed, so only who changes it needs Node (26 or newer).
ui/node_modules: ui/package-lock.json
	cd ui && npm ci --no-audit --no-fund
	@touch $@

ui: ui/node_modules
	cd ui && npm run build

# The page as it is written, in front of a running cluster: make ui-dev TERN=http://127.0.0.1:9200
ui-dev: ui/node_modules
	cd ui && npm run dev

# `make test` does the same where Chromium and Node are there.
ui-test: build
	@PAGE_TESTS=always ui/test.sh

# How long the page takes to paint, to edit and to draw, and the memory it needs; for a machine that does nothing else.
ui-budgets: build
	@PAGE_TESTS=always ui/test.sh --project budgets

# Every panel of a folder of Grafana's dashboards, in Chromium and against Grafana's published libraries: make dashboards FOLDER=/tmp/dashboards
dashboards:
	@DASHBOARDS=$(abspath $(FOLDER)) PAGE_TESTS=always ui/test.sh --project dashboards

build:
	$(CARGO) build --release --locked --workspace --bin tern

build-lto:
	$(CARGO) build $(LTO) --release --locked --workspace --bin tern

# Into target/package. TERN=FILE packs a binary that is there already.
package:
	@[ -n "$(TERN)" ] || $(MAKE) build-lto
	@TERN=$(TERN) deploy/package/build.sh

# Without a container engine. Needs root and Debian's buildah.
image:
	@[ -n "$(TERN)" ] || $(MAKE) build-lto
	@TERN=$(TERN) deploy/package/image.sh

# The packages on four Debian hosts with systemd (in containers): cluster up, node replaced, upgraded, backed up, destroyed, restored. Needs root.
hosts:
	@deploy/install.sh debootstrap systemd-container openssh-client victoria-metrics
	@TERN= deploy/package/hosts.sh

# TERN=FILE starts a binary that is there already.
cluster: install
	@[ -n "$(TERN)" ] || $(MAKE) build
	@deploy/cluster-up.sh

cluster-down:
	@deploy/cluster-down.sh

clean-cluster:
	@deploy/cluster-down.sh clean

# The house rules alone, without building Tern: seconds.
tidy:
	cargo fmt --all --check
	@mkdir -p $(CARGO_TARGET_DIR)
	CARGO_MANIFEST_DIR=$(CURDIR) rustc --edition 2024 --test tests/tidy/mod.rs -o $(CARGO_TARGET_DIR)/tidy && $(CARGO_TARGET_DIR)/tidy --quiet

# What needs no server.
check: tidy
	@if command -v cargo-nextest >/dev/null; then \
	  set -ex; $(CARGO) nextest run $(QUICK) --release --workspace --locked \
	    -E 'kind(lib) + package(go-regex) + package(model) + package(promql) + package(alerting) + package(formats) + package(tern-storage)'; \
	else \
	  set -ex; $(CARGO) $(QUICK) test --release --workspace --locked --lib; \
	fi

test:
	@if command -v cargo-nextest >/dev/null; then \
	  set -ex; $(CARGO) nextest run $(QUICK) --release --workspace --locked; \
	else \
	  set -ex; $(CARGO) $(QUICK) test --release --workspace --locked --lib --bins --tests; \
	fi
	@ui/test.sh
	@[ "$(HOSTS_TESTS)" != always ] || $(MAKE) package hosts TERN=$(CARGO_TARGET_DIR)/release/tern

verify:
	cargo clippy --release --workspace --all-targets --locked -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc --release --workspace --no-deps --locked
	cargo $(QUICK) test --release --workspace --locked --doc
	@if command -v cargo-deny >/dev/null; then set -x; cargo deny check bans licenses sources; \
	else echo 'cargo-deny is not installed, so dependencies were not checked (cargo install --locked cargo-deny)'; fi

# Without BENCH_ARGUMENTS: an hour, two weeks and a year.
BENCH = PATH="$(CARGO_TARGET_DIR)/peers/usr/bin:$$PATH" $(CARGO_TARGET_DIR)/release/tern-bench
bench:
	cargo build $(LTO) --release --locked --workspace --bin tern --bin tern-bench
	bench/peers.sh $(CARGO_TARGET_DIR)/peers
	$(BENCH) $(BENCH_ARGUMENTS) --tern $(CARGO_TARGET_DIR)/release/tern
ifndef BENCH_ARGUMENTS
	$(BENCH) --days 13 --targets 3 --systems victoria-metrics,tern-one,tern-three --tern $(CARGO_TARGET_DIR)/release/tern
	$(BENCH) --year --targets 3 --order days --systems victoria-metrics,tern-one --tern $(CARGO_TARGET_DIR)/release/tern
endif

# TERN=FILE measures a binary that is there already.
bench-alerts:
	@deploy/install.sh prometheus-alertmanager
	@[ -n "$(TERN)" ] || $(MAKE) build
	tests/differential/todays-peers.sh $(CARGO_TARGET_DIR)/todays-peers
	python3 -B bench/alerts.py $(or $(TERN),$(CARGO_TARGET_DIR)/release/tern) $(CARGO_TARGET_DIR)/todays-peers/usr/bin/prometheus-alertmanager $(BENCH_ARGUMENTS)

# TERN=FILE floods a binary that is there already.
flood:
	@deploy/install.sh python3-yaml
	@[ -n "$(TERN)" ] || $(MAKE) build
	/usr/bin/python3 -B bench/flood/flood.py $(or $(TERN),$(CARGO_TARGET_DIR)/release/tern) $(FLOOD_ARGUMENTS)

# Needs Python 3.11, curl, node with npm, and micromamba for Go, k6, Traefik, Caddy and SeaweedFS.
programs:
	@deploy/install.sh python3-venv
	@[ -n "$(TERN)" ] || $(MAKE) build
	python3 -B bench/programs/run.py $(or $(TERN),$(CARGO_TARGET_DIR)/release/tern) $(PROGRAMS)

programs-failover:
	@deploy/install.sh python3-venv zstd
	@[ -n "$(TERN)" ] || $(MAKE) build
	python3 -B bench/programs/failover.py $(or $(TERN),$(CARGO_TARGET_DIR)/release/tern) --minutes $(MINUTES) $(PROGRAMS)

# Needs micromamba.
programs-discovery:
	@[ -n "$(TERN)" ] || $(MAKE) build
	python3 -B bench/programs/discovery.py $(or $(TERN),$(CARGO_TARGET_DIR)/release/tern) $(PROGRAMS)

# One line more in jepsen/ledger.jsonl. See jepsen/README.md.
MINUTES ?= 10
NODES ?= 3
jepsen: install
	@deploy/install.sh nftables iptables strace faketime
	cargo build --release --locked --workspace --bin tern --bin jepsen
	$(CARGO_TARGET_DIR)/release/jepsen run --tern $(CARGO_TARGET_DIR)/release/tern --minutes $(MINUTES) --nodes $(NODES) $(if $(SEED),--seed $(SEED)) $(JEPSEN_ARGUMENTS)

# In the background until cluster-netns-down. Needs root.
cluster-netns: install
	@deploy/install.sh nftables
	cargo build --release --locked --workspace --bin tern --bin jepsen
	@mkdir -p run
	@setsid $(CARGO_TARGET_DIR)/release/jepsen up --tern $(CARGO_TARGET_DIR)/release/tern --nodes $(NODES) >run/cluster-netns.log 2>&1 </dev/null &
	@for second in $$(seq 60); do [ ! -e run/cluster-netns.env ] || break; sleep 1; done; cat run/cluster-netns.log; test -e run/cluster-netns.env
	@echo 'Next: jepsen/partition.sh help; stop with make cluster-netns-down'

cluster-netns-down:
	@. run/cluster-netns.env && kill -TERM $$TERN_OWNER && while [ -e /proc/$$TERN_OWNER ]; do sleep 0.2; done

jepsen-clean:
	$(CARGO_TARGET_DIR)/release/jepsen clean

# tests/simulation: whole clusters on one thread, from a seed.
sim:
	SEED=$(SEED) SEEDS=$(SEEDS) FIRST=$(FIRST) cargo test --release --workspace --locked --test simulation -- --ignored --exact child::as_asked --nocapture

# The table is in jepsen/README.md.
seeded-bugs:
	jepsen/seeded-bugs.sh $(BUGS)

# Beside a real Prometheus in full length; `make test` runs both shortened.
acceptance:
	TERN_ACCEPTANCE_SECONDS=600 cargo test --release --locked --workspace --test tests -- --nocapture prometheus_writes_while_nodes_restart prometheus_and_tern_scrape_the_same

# `make test` does the same with fewer queries and Debian 12's Prometheus and Alertmanager. SEED varies what is random.
compare:
	@deploy/install.sh prometheus-alertmanager
	bench/peers.sh $(CARGO_TARGET_DIR)/peers
	PATH=$(CARGO_TARGET_DIR)/peers/usr/bin:$$PATH TERN_DIFFERENTIAL_QUERIES=6000 TERN_DIFFERENTIAL_CONFIGURATIONS=20 TERN_DIFFERENTIAL_SEED=$(SEED) \
	  $(CARGO) $(QUICK) test --release --locked --workspace --test tests -- --nocapture prometheus_and_tern_answer_the_same alertmanager_and_tern_notify_the_same

# Needs npm. TERN=FILE tests a binary that is there already. CI runs it after `make test`.
grafana-test:
	@[ -n "$(TERN)" ] || $(MAKE) build
	TERN=$(or $(TERN),$(CARGO_TARGET_DIR)/release/tern) tests/grafana/test.sh

# Needs cargo-fuzz (cargo install cargo-fuzz). On stable, so without sanitizers; what was found in earlier runs is kept in fuzz/corpus.
# A query may take time and memory, the reading of 4096 bytes may not.
FUZZ_SECONDS := $(if $(SECONDS),$(SECONDS),60)
fuzz:
	set -e; for target in $$(cd fuzz && cargo fuzz list); do \
	  mkdir -p fuzz/corpus/$$target; \
	  case $$target in promql_*|partials_decode) limits='-timeout=20 -rss_limit_mb=4096';; *) limits='-timeout=5 -rss_limit_mb=512';; esac; \
	  (cd fuzz && CARGO_TARGET_DIR=target cargo fuzz run -s none $$target corpus/$$target seeds/$$target -- \
	    -max_total_time=$(FUZZ_SECONDS) $$limits -max_len=4096); \
	done
