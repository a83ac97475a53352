# make           build modules/ephpm_kv.so
# make demo      three web servers as one cluster, and one of them killed, before your eyes
# make test      every test: units, phpt, real processes; ends with "N passed, N failed"
# make check     what a change needs first, in two minutes: lint, units, phpt
# Each of these sets up what it needs by itself (Debian 12 with Rust, as root for missing packages).

# Where Rust's installer puts cargo. A PATH that has it stays as it is: after a change PHP's headers are read anew.
ifeq ($(shell command -v cargo),)
export PATH := $(PATH):$(HOME)/.cargo/bin
endif
PHP_CONFIG ?= php-config

# For test-php, PHP names a version. The scripts, ext-php-rs and PHP's own Makefile read PHP as the path of a program, so
# the version must reach neither the environment nor a nested make.
ifneq ($(filter test-php,$(MAKECMDGOALS)),)
ifeq ($(filter 8.4 8.5 zts,$(PHP)),)
$(error usage: make test-php PHP=8.4|8.5|zts)
endif
unexport PHP
MAKEOVERRIDES := $(filter-out PHP=%,$(MAKEOVERRIDES))
endif

SOURCES := Cargo.toml Cargo.lock build.rs $(shell find src -name '*.rs')
MODULE := modules/ephpm_kv.so

.NOTPARALLEL:
.PHONY: all setup setup-test demo test check test-module install phpt library test-php php84 php85 zts chaos simulation \
	fuzz sanitize bench bench-cluster lint soak dist deb packages clean

all: $(MODULE)

setup:
	@scripts/setup.sh build

setup-test:
	@scripts/setup.sh test

$(MODULE): $(SOURCES) | setup
	@scripts/build.sh $@

demo: $(MODULE)
	@php -n examples/demo/run.php $(CURDIR)/$(MODULE)

test: setup-test $(MODULE)
	@scripts/test.sh all

check: setup-test lint $(MODULE)
	@scripts/test.sh check

# The module that tests of real processes load, with faults to plant: target/testing-modules/ephpm_kv.so.
test-module: setup-test
	@scripts/test.sh module

phpt: $(MODULE)
	@scripts/phpt.sh

# The PHP library for frameworks, against their own code, and the polyfill.
library: setup-test $(MODULE)
	@scripts/library.sh

# Runs tests/phpt/ with another PHP: PHP=8.4 (needs root), PHP=8.5, or PHP=zts (a thread-safe debug build, also tested in
# a threaded server). The first run downloads or builds that PHP.
test-php: setup-test $(MODULE)
	@scripts/other-php.sh $(subst .,,$(PHP))

# Aliases of test-php.
php84 php85 zts: setup-test $(MODULE)
	@scripts/other-php.sh $(@:php%=%)

# Hosts in network namespaces, a mixed load and faults drawn from a seed (as root; report and timeline in target/chaos/),
# faults planted on purpose that must be found, and then the fault tests, longer and with a new seed each round.
# EPHPM_KV_SEED repeats a run; EPHPM_KV_CHAOS_ROUNDS (3), EPHPM_KV_CHAOS_SECONDS (60), EPHPM_KV_CHAOS_HOSTS (3 or 5).
chaos: setup-test
	@scripts/test.sh chaos

# Many nodes in one process on a simulated network: EPHPM_KV_SIM_SEEDS seeds (2,000), from EPHPM_KV_SIM_FIRST (1) on.
# EPHPM_KV_SEED=N runs one and tells what happened.
simulation: setup-test
	@EPHPM_KV_SIM_SEEDS=$${EPHPM_KV_SIM_SEEDS:-2000} scripts/test.sh simulation

# Looks for inputs that break a decoder, ten minutes for each: EPHPM_KV_FUZZ_SECONDS.
fuzz: setup
	@scripts/fuzz.sh

# Races and wrong accesses: sanitizers over store, segment and wire, valgrind over tests/phpt/. Half an hour.
sanitize: $(MODULE)
	@scripts/setup.sh bench
	@scripts/sanitize.sh

# Half an hour by default: EPHPM_KV_SOAK_SECONDS.
soak: setup-test
	@scripts/test.sh soak

bench: $(MODULE)
	@scripts/setup.sh bench
	@php -n benches/bench.php $(CURDIR)/$(MODULE)

# Ten hosts under a rate limiter's load: processor time of each node, lag, traffic, memory. About two minutes;
# EPHPM_KV_BENCH_SECONDS=600 for ten, more in benches/limiter.php.
bench-cluster: $(MODULE)
	@scripts/setup.sh bench
	@php -n benches/limiter.php $(CURDIR)/$(MODULE)

lint: setup
	@scripts/lint.sh

install: $(MODULE)
	install -D -m 0644 $(MODULE) "$(DESTDIR)$$($(PHP_CONFIG) --extension-dir)/ephpm_kv.so"
	@echo 'Now load it in each PHP that is to count, with extension=ephpm_kv.so: docs/INSTALL.md says where.'

# What phpize and PIE build from: the last commit, the same bytes each time. PIE wants this name.
dist: VERSION = $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
dist:
	@rm -rf target/dist
	@mkdir -p target/dist
	git archive --prefix=ephpm_kv-$(VERSION)/ --output=target/dist/php_ephpm_kv-$(VERSION)-src.tgz HEAD

# The package for Debian 12, in target/deb/.
deb: $(MODULE)
	@scripts/deb.sh

# Every command of docs/INSTALL.md on a machine without this repository, and hosts that are upgraded under load. As root.
# Not part of `make test`: a build from the source archive alone takes longer than two minutes.
packages: deb dist
	@scripts/packages.sh

clean:
	cargo clean
	rm -rf modules
