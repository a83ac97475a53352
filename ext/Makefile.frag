# ./configure appends this to its Makefile. It builds the module for the configured PHP.

root = $(srcdir)/..

$(PHP_MODULES): $(builddir)/Makefile $(addprefix $(root)/,Cargo.toml Cargo.lock build.rs php/src/Polyfill/metrics.txt) \
		$(shell find $(srcdir)/../src $(srcdir)/../crates -name '*.rs' -o -name Cargo.toml)
	PATH="$(PHP_RUST):$$PATH" PHP="$(PHP_EXECUTABLE)" PHP_CONFIG="$(PHP_CONFIG)" \
		CARGO_TARGET_DIR="$(abspath $(builddir))/target" $(root)/scripts/build.sh "$@"

# The tests load the module themselves.
PHP_TEST_SHARED_EXTENSIONS =
TESTS = $(root)/php-tests

# PIE may install as a user that can write only to the folder of the modules.
BINDIR = /usr/local/bin
install: install-command
install-command:
	-install -D $(root)/php/bin/ephpm-kv "$(INSTALL_ROOT)$(BINDIR)/ephpm-kv"
.PHONY: install-command

clean: clean-cargo
clean-cargo:
	rm -rf "$(builddir)/target"
.PHONY: clean-cargo
