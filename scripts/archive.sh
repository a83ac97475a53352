# Sourced by scripts that download packages from Debian's main archive without installing them.
# The machine's apt configuration stays unchanged.

# The release of Debian that has each PHP.
declare -A archive_releases=([8.2]=bookworm [8.4]=trixie [8.6]=experimental)

archive() { # prints where this machine gets Debian's packages from, and its release
    local targets
    targets() {
        apt-get indextargets --format '$(REPO_URI) $(RELEASE)' 'Created-By: Packages' 'Origin: Debian' 'Component: main'
    }
    [[ -n $(targets) ]] || apt-get update -qq >&2
    targets | awk '$2 !~ /-/ && !done++'
}

archive_apt() { # archive_apt FOLDER TYPE RELEASE [APT OPTION...]: sets the array `apt` to options for apt-get and apt-cache
    local folder=$1 type=$2 release=$3 address
    read -r address _ < <(archive)
    mkdir -p "$folder/lists/partial"
    local source="$type [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $address"
    echo "$source $release main" >"$folder/sources.list"
    : >"$folder/preferences"
    if [[ $release == experimental ]]; then
        # This release only adds to unstable, and not all of its packages fit together.
        echo "$source unstable main" >>"$folder/sources.list"
        printf '%s\n' 'Package: php-symfony* php-laravel*' 'Pin: release a=experimental' 'Pin-Priority: 500' \
            >"$folder/preferences"
    fi
    apt=(-qq -o "Dir::Etc::SourceList=$folder/sources.list" -o Dir::Etc::SourceParts=/dev/null
        -o "Dir::Etc::Preferences=$folder/preferences" -o "Dir::State::Lists=$folder/lists"
        -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=
        -o APT::Sandbox::User=root -o Acquire::Languages=none -o Acquire::Retries=3 "${@:4}")
    apt-get "${apt[@]}" update >&2
}

# archive_unpack FOLDER RELEASE ARCHITECTURE 'PACKAGE...' 'PACKAGE...': extracts the first packages with all that they depend on,
# and the second alone. Runs no install script. Does nothing if the folder exists.
archive_unpack() {
    local folder=$1 packages=$1.packages apt with alone
    [[ ! -d $folder ]] || return 0
    read -ra with <<<"$4"
    read -ra alone <<<"$5"
    rm -rf "$packages"
    mkdir -p "$packages/archives/partial" "$packages/root"
    # An empty status file makes apt download every dependency.
    : >"$packages/status"
    archive_apt "$packages" deb "$2" -o "APT::Architecture=$3" -o "APT::Architectures=$3" -o "Dir::State::status=$packages/status" \
        -o "Dir::Cache::archives=$packages/archives" -o APT::Get::Download-Only=true &&
        apt-get "${apt[@]}" install -y --no-install-recommends "${with[@]}" &&
        (cd "$packages/archives" && apt-get "${apt[@]}" download "${alone[@]}") &&
        find "$packages/archives" -name '*.deb' -exec dpkg-deb -x {} "$packages/root" \; &&
        # The folder appears last, so that an interrupted run starts again.
        mv "$packages/root" "$folder" &&
        rm -r "$packages"
} >&2

archive_php_source() { # archive_php_source FOLDER 8.2|8.4: unpacks the source of that PHP as FOLDER/php and sets $version
    local work=$1 apt
    # Avoids the security archive, which drops the sources of superseded versions.
    archive_apt "$work" deb-src "${archive_releases[$2]}" || return
    version=$(apt-cache "${apt[@]}" showsrc "php$2" | awk '/^Version:/ { print $2 }' | sort -V | tail -n 1)
    [[ -n $version ]] || return
    (cd "$work" && apt-get "${apt[@]}" source --download-only "php$2=$version" >/dev/null) || return
    # Uses the upstream source: Debian's patches depend on Debian's build rules.
    dpkg-source --no-check --skip-patches -x "$work/php$2"_*.dsc "$work/php" >/dev/null
}

# archive_php_build FOLDER 8.2|8.4 OPTION...: builds a small PHP with these options of ./configure as FOLDER/php, once.
# Status 75 means that its source is unavailable.
archive_php_build() {
    local prefix=$1/php work=$1/work version
    # PHP embeds its prefix, so a copy from another target folder does not count.
    [[ -d $work || ! -x $prefix/bin/php || ! $("$prefix/bin/php-config" --prefix) -ef $prefix ]] || return 0
    rm -rf "$work"
    mkdir -p "$work"
    archive_php_source "$work" "$2" || return 75
    echo "Building PHP $version; the log is $work/log" >&2
    local configure=(./configure --prefix="$prefix" --disable-all --disable-cgi --disable-phpdbg --without-valgrind
        --enable-filter --enable-pcntl --enable-posix --enable-session CFLAGS='-O0 -w' "${@:3}")
    (cd "$work/php" && "${configure[@]}" && make -j"$(nproc)" && make install) >"$work/log" 2>&1 || {
        tail -n 20 "$work/log" >&2
        return 1
    }
    rm -rf "$work"
}

wrapper() { # wrapper PATH: writes stdin as a script, but only if it differs, because cargo checks the mtime
    local lines
    lines=$(printf '#!/bin/sh\n%s' "$(cat)")
    [[ -x $1 && $(<"$1") == "$lines" ]] && return
    printf '%s\n' "$lines" >"$1"
    chmod +x "$1"
}
