# `make help` lists the targets. Each installs what it needs (Debian 12 with Rust; missing packages need root).

# Adds rustup's folder only if cargo is missing: a changed PATH makes the build parse PHP's headers again.
ifeq ($(shell command -v cargo),)
export PATH := $(PATH):$(HOME)/.cargo/bin
endif
PHP_CONFIG ?= php-config
BINDIR ?= /usr/local/bin

# For test-php, PHP names a version. The scripts, ext-php-rs and PHP's own Makefile read PHP as the path of a program, so
# the version must reach neither the environment nor a nested make.
ifneq ($(filter test-php,$(MAKECMDGOALS)),)
ifeq ($(filter 8.4 8.5 8.6 zts,$(PHP)),)
$(error usage: make test-php PHP=8.4|8.5|8.6|zts)
endif
unexport PHP
MAKEOVERRIDES := $(filter-out PHP=%,$(MAKEOVERRIDES))
endif

SOURCES := Cargo.toml Cargo.lock build.rs php/src/Polyfill/metrics.txt $(shell find src crates -path '*/tests' -prune -o -path crates/simulation -prune -o \( -name '*.rs' -o -name Cargo.toml \) -print)
MODULE := modules/ephpm_kv.so
DEMO_MODULE := target/demo/ephpm_kv.so

.NOTPARALLEL:
.PHONY: all help setup setup-demo setup-test setup-bench demo test test-all check test-module install phpt library compat test-php php84 php85 zts chaos simulation \
	test-arm64 test-musl test-gvisor test-containers orders election \
	fuzz sanitize bench bench-page bench-sites bench-growth bench-cluster bench-snapshot bench-keys bench-export bench-allowance bench-wait bench-times lint soak dist deb release packages clean

## all: build modules/ephpm_kv.so (also plain `make`)
all: $(MODULE)

## help: list the targets
# Each line "## TARGET: text" is one line of the help. These targets come first, in this order.
EVERYDAY := all demo test check lint library simulation test-all bench clean
help:
	@row() { awk -F ': ' '{ printf "  %-16s %s\n", substr($$1, 4), $$2 }'; }; \
	echo 'For everyday work:'; \
	for target in $(EVERYDAY); do grep "^## $$target:" Makefile; done | row; \
	echo; echo 'The rest (the Makefile has their options):'; \
	grep '^## ' Makefile | grep -v $(patsubst %,-e '^.. %:',$(EVERYDAY)) | row

## setup: install the packages for a build
setup:
	@scripts/setup.sh build

## setup-demo: install the packages for the demo
setup-demo:
	@scripts/setup.sh demo

## setup-test: install the packages for the tests
setup-test:
	@scripts/setup.sh test

$(MODULE): $(SOURCES) | setup
	@scripts/build.sh $@

$(DEMO_MODULE): $(SOURCES) | setup-demo
	@EPHPM_KV_UNOPTIMISED=1 scripts/build.sh $@

## demo: run three web servers as one cluster, and kill one of them
demo: $(DEMO_MODULE)
	@php -n examples/demo/run.php $(CURDIR)/$(DEMO_MODULE)

## test: test every guarantee; CRATE=store or ONLY=word runs a part
# `make test CRATE=store` runs the tests of one folder of crates/. `CRATE=extension` runs those of src/ and php-tests/.
# `make test ONLY=failover` runs the Rust tests whose name or module has that word.
CRATE :=
ONLY :=
ifneq ($(CRATE),)
test: $(if $(filter extension,$(CRATE)),setup)
	@scripts/test.sh crate '$(CRATE)'
else ifneq ($(ONLY),)
test: setup-test
	@scripts/test.sh only '$(ONLY)'
else
# The script installs the tests' packages while it builds the module.
test: setup
	@scripts/test.sh quick
endif

## test-all: test at full size, with other PHPs and the released modules
# The phpt tests and the library run with the optimised module here.
test-all: setup-test $(MODULE)
	@scripts/test.sh all

## check: before a commit, run lint, unit tests and phpt
check: lint
	@scripts/test.sh check

## test-module: build the module with fault injection
# Builds the module with fault injection for the tests of real processes: target/testing-modules/ephpm_kv.so.
test-module: setup-test
	@scripts/test.sh module

## phpt: run php-tests/ with the optimised module
phpt: $(MODULE)
	@scripts/phpt.sh

## library: test the PHP library and the polyfill
# Tests the PHP library against the frameworks' own code, and tests the polyfill. It uses the module of the tests.
library: TEST_MODULES = $(CURDIR)/target/testing-modules
library: test-module
	@PHPT_MODULES=$(TEST_MODULES) EPHPM_KV_SO=$${EPHPM_KV_SO:-$(TEST_MODULES)/ephpm_kv.so} scripts/library.sh

## compat: run the tests of released versions against today's code
# Runs the phpt suites and library tests of 0.2.0 and each later release, from git, against today's module and library.
# tests/compat/ lists each difference with its reason. EPHPM_KV_SO names another module; RELEASE=0.3.0 picks one release.
RELEASE :=
compat: setup-test $(if $(EPHPM_KV_SO),,$(MODULE))
	@scripts/compat.sh $(RELEASE)

## test-php: run php-tests/ with PHP=8.4, 8.5, 8.6 or zts
# Runs php-tests/ with another PHP: PHP=8.4 (needs root), PHP=8.5, or PHP=zts (a thread-safe debug build, also tested in
# a threaded server). PHP=8.6 (needs root) also runs php-fpm, and the library with the newest Laravel and Symfony.
# The first run downloads or builds that PHP.
test-php: setup-test $(DEMO_MODULE)
	@scripts/other-php.sh $(subst .,,$(PHP))

## php84: the same as test-php with that PHP
## php85: the same as test-php with that PHP
## zts: the same as test-php with that PHP
php84 php85 zts: setup-test $(DEMO_MODULE)
	@scripts/other-php.sh $(@:php%=%)

## test-arm64: test on arm64, under QEMU
## test-musl: test with musl and BusyBox
## test-gvisor: test in gVisor
# Run php-tests/ and tests/platforms/ on another platform: arm64 under QEMU, musl with BusyBox, gVisor (needs root).
# The first run downloads that platform into target/.
test-arm64 test-musl test-gvisor: $(MODULE)
	@scripts/platform.sh $(@:test-%=%)

## test-containers: run the Compose and Kubernetes examples
# Runs the Compose and Kubernetes examples in Podman's containers (needs root). ONLY=compose or ONLY=kubernetes picks one.
test-containers: $(if $(EPHPM_KV_SO),,$(MODULE))
	@tests/containers/podman/run.sh $(ONLY)

## orders: check the order of atomic accesses with Loom
# Checks the store's lock-free code with Loom, for processors that reorder more than x86 does.
orders:
	@CARGO_TARGET_DIR=$(CURDIR)/target/orders cargo test --locked --manifest-path tests/orders/Cargo.toml

## election: check the life cycle and the election in a model checker
# Checks the life cycle and the election of voters in a model checker, with more hosts and events than `make test`.
election:
	@scripts/test.sh election

## chaos: run real hosts under load and seeded faults
# Runs hosts in network namespaces under mixed load and seeded faults (needs root; reports go to target/chaos/).
# Checks that the checker finds injected faults. Then runs the fault tests for longer, with a new seed each round.
# EPHPM_KV_SEED repeats a run; EPHPM_KV_CHAOS_ROUNDS (3), EPHPM_KV_CHAOS_SECONDS (60), EPHPM_KV_CHAOS_HOSTS (3 or 5).
chaos: setup-test
	@scripts/test.sh chaos

## simulation: run 2,000 seeds of faults on a simulated network
# Many nodes in one process on a simulated network: EPHPM_KV_SIM_SEEDS seeds (2,000), from EPHPM_KV_SIM_FIRST (1) on.
# EPHPM_KV_SEED=N runs one seed and prints its events. EPHPM_KV_SIM_FEW_SLOTS=1 uses 128 slots, which is faster.
# EPHPM_KV_SIM_TEST=hundreds_of_hosts runs 10 to 200 nodes, or EPHPM_KV_SIM_NODES, and prints their traffic.
simulation:
	@EPHPM_KV_SIM_SEEDS=$${EPHPM_KV_SIM_SEEDS:-2000} scripts/test.sh simulation

## fuzz: look for inputs that break a decoder
# Looks for inputs that break a decoder, ten minutes for each: EPHPM_KV_FUZZ_SECONDS.
fuzz: setup-test
	@scripts/fuzz.sh

## sanitize: look for races and invalid accesses
# Finds races and invalid accesses: sanitizers on store, segment and wire, valgrind on php-tests/.
sanitize: $(MODULE)
	@scripts/setup.sh bench
	@scripts/sanitize.sh

## soak: replace, resize and upgrade hosts under a long load
# Replaces EPHPM_KV_SOAK_PODS pods (300) under traffic, with kills and peaks (needs root). Then loads three hosts for
# EPHPM_KV_SOAK_SECONDS (1,800). Also resizes and upgrades clusters of up to 24 hosts.
# ONLY=year, ONLY=flat or ONLY=fleet runs one of the three.
soak: setup-test
	@scripts/test.sh soak '$(ONLY)'

## setup-bench: install Redis and the other packages for the benchmarks
setup-bench:
	@scripts/setup.sh bench
	@scripts/conda.sh target/conda/redis 'redis-server 8.*' && scripts/conda.sh target/conda/valkey 'valkey-server 9.*' \
		|| echo 'Redis 8 and Valkey 9 could not be installed from conda-forge: their rows are left out.'

## bench: compare the speed with Redis and APCu
# The page, then hot loops, full memory and a join. EPHPM_KV_BENCH_ONLY=regex runs only those rows of benches/bench.php.
bench: $(MODULE) setup-bench $(if $(EPHPM_KV_BENCH_ONLY),,bench-page)
	@php -n benches/bench.php $(CURDIR)/$(MODULE)
	@[ -n "$$EPHPM_KV_BENCH_ONLY" ] || php -n benches/join.php $(CURDIR)/$(MODULE) 250000 1000000

## bench-page: measure a whole page on php-fpm hosts
# A whole page on php-fpm hosts, beside Redis 8 and Valkey 9. Needs root and about five minutes.
# EPHPM_KV_BENCH_SCENARIOS=3,5-delay,peak picks scenarios, and =limit,uses prints the README's tables; more in benches/page.php.
bench-page: $(MODULE) setup-bench
	@if [ "$$(id -u)" = 0 ]; then php -n benches/page.php $(CURDIR)/$(MODULE); \
		else echo 'The page needs root for its network namespaces: it is left out.'; fi

## bench-sites: measure WordPress and Laravel
# WordPress and Laravel on three php-fpm hosts with MariaDB, beside Redis. Needs root and about three minutes.
# benches/sites/README.md has the method, and the variables that name other releases and WordPress's Redis plugin.
bench-sites: $(MODULE) setup-bench
	@scripts/setup.sh sites
	@php -n benches/sites.php $(CURDIR)/$(MODULE)

## bench-growth: measure the costs at ten times the usual size
# The costs at the usual size and at ten times that: counters, values, hosts, processes. Needs 3 GiB.
bench-growth: $(MODULE)
	@php -n benches/growth.php $(CURDIR)/$(MODULE)

## bench-cluster: measure ten hosts under a rate limiter
# Ten hosts under a rate limiter's load: processor time of each node, lag, traffic, memory. About two minutes;
# EPHPM_KV_BENCH_SECONDS=600 for ten, more in benches/limiter.php.
bench-cluster: $(MODULE)
	@scripts/setup.sh bench
	@php -n benches/limiter.php $(CURDIR)/$(MODULE)

## bench-snapshot: measure large snapshots
# Writes and loads one and ten million counters, and times increments meanwhile. Needs 5 GiB and about three minutes.
bench-snapshot: $(MODULE)
	@php -n benches/snapshot.php $(CURDIR)/$(MODULE) 1000000 10000000

## bench-keys: measure lists and deletes by prefix
# Lists and deletes by prefix among a million keys on three hosts, and times increments meanwhile.
bench-keys: $(MODULE)
	@php -n benches/keys.php $(CURDIR)/$(MODULE)

## bench-export: measure an export and an import
# Exports 100,000 and a million keys from five hosts, imports them into three, and compares them. Needs 3 GiB.
bench-export: $(MODULE)
	@php -n benches/export.php $(CURDIR)/$(MODULE) 100000 1000000

## bench-allowance: measure limits with and without allowances
# Counts the hits of a limit that wait for another host, with and without allowances. About two minutes.
bench-allowance: $(MODULE)
	@php -n benches/allowance.php $(CURDIR)/$(MODULE)

## bench-wait: measure how fast waiting processes wake
# Wakes 201 waiting processes on three hosts, 10,000 times.
bench-wait: $(MODULE)
	@php -n benches/wait.php $(CURDIR)/$(MODULE) 10000

## bench-times: check the times that the manual promises
# Checks the times that the manual promises and that only real processes show. Needs an idle machine.
bench-times: setup-test
	@scripts/test.sh times

## lint: run all linters
lint: setup
	@scripts/lint.sh

## install: install the module and the command ephpm-kv
install: $(MODULE)
	install -D -m 0644 $(MODULE) "$(DESTDIR)$$($(PHP_CONFIG) --extension-dir)/ephpm_kv.so"
	install -D php/bin/ephpm-kv "$(DESTDIR)$(BINDIR)/ephpm-kv"
	@echo 'Add extension=ephpm_kv.so to each PHP that needs the module: see docs/INSTALL.md.'

## dist: pack the sources for phpize and PIE
# Builds a reproducible source archive of the last commit for phpize and PIE. PIE requires this file name.
dist: VERSION = $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
dist:
	@rm -rf target/dist
	@mkdir -p target/dist
	git archive --prefix=ephpm_kv-$(VERSION)/ --output=target/dist/php_ephpm_kv-$(VERSION)-src.tgz HEAD

## deb: build the package for Debian 12
# The package for Debian 12, in target/deb/.
deb: $(MODULE)
	@scripts/deb.sh

## release: build all files of a release
# All files of a release page, in target/publish/. MODULES='8.2 8.4-arm64' picks modules; docs/INSTALL.md names them.
MODULES :=
release:
	@scripts/release/all.sh publish $(MODULES)

## packages: test the packages on a clean machine
# Runs every command of docs/INSTALL.md on a clean machine, then a rolling upgrade under load. Needs root.
# Not part of `make test`: a build from the source archive alone takes longer than two minutes.
# ONLY=release installs only the files of a release, on a machine without Rust.
packages:
	@scripts/packages.sh '$(ONLY)'

## clean: remove all that was built
clean:
	cargo clean
	rm -rf modules
