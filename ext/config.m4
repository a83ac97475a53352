dnl Configuration for phpize. Cargo builds the module: see Makefile.frag.

AC_MSG_CHECKING([for PHP 8.2 or newer])
php_found=`$PHP_CONFIG --version`
AC_MSG_RESULT([$php_found])
AS_IF([test "`$PHP_CONFIG --vernum`" -lt 80200],
  [AC_MSG_ERROR([PHP is too old: ephpm_kv needs 8.2 or newer. Select another with --with-php-config=PATH])])

PHP_ARG_WITH([rust],,
  [AS_HELP_STRING([--with-rust=DIR],
    [Folder of cargo and rustc, if not in PATH [~/.cargo/bin]])],
  [$HOME/.cargo/bin],
  [no])

root=`cd "$abs_srcdir/.." && pwd -P`
AC_MSG_CHECKING([for Rust])
rust_needed=`$SED -n 's/^rust-version = "\(.*\)"/\1/p' "$root/Cargo.toml"`
rust_found=`cd "$root" && PATH="$PHP_RUST:$PATH" rustc --version 2>&AS_MESSAGE_LOG_FD | $AWK '{ print $2 }'`
AC_MSG_RESULT([${rust_found:-no}])
AS_IF([test -z "$rust_found"],
  [AC_MSG_ERROR([no working rustc: install Rust $rust_needed or newer (https://rustup.rs), or pass --with-rust=DIR])])
AS_VERSION_COMPARE([$rust_found], [$rust_needed],
  [AC_MSG_ERROR([Rust is too old: install $rust_needed or newer (https://rustup.rs), or pass --with-rust=DIR])])

dnl bindgen parses PHP's headers with libclang.
AC_MSG_CHECKING([for libclang])
libclang=`find ${LIBCLANG_PATH:-/usr/lib /usr/lib64 /usr/local/lib} -name 'libclang.so*' 2>/dev/null | $SED -n 1p`
AC_MSG_RESULT([${libclang:-no}])
AS_IF([test -z "$libclang"],
  [AC_MSG_ERROR([no libclang: install it (Debian: libclang-dev, Alpine: clang-dev), or set LIBCLANG_PATH])])

dnl ext-php-rs needs an absolute path.
PHP_CONFIG=`command -v "$PHP_CONFIG"`
PHP_SUBST([PHP_CONFIG])
PHP_SUBST([PHP_RUST])
PHP_MODULES='$(phplibdir)/ephpm_kv.so'
PHP_ADD_BUILD_DIR([.])
PHP_ADD_MAKEFILE_FRAGMENT([$abs_srcdir/Makefile.frag], [$abs_srcdir], [$abs_builddir])
