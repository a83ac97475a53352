# Sourced. Provides test machines: each is a Debian 12 with PHP, with its own mount and PID namespaces.
# They share the host's network until `disconnect`, and stop when the script exits. Needs root.
#   target/packages/base         the base image; the first run creates it
#   target/packages/NAME         the changed files of one machine, for debugging
base=$PWD/target/packages
declare -A machines networks

if [[ ! -d $base/base ]]; then
    ((EUID == 0)) || { echo 'machines: creating the base image needs root' >&2; exit 1; }
    rm -rf "$base"
    mkdir -p "$base"
    read -r address release < <(archive)
    echo "Creating the base image; the log is $base/log" >&2
    debootstrap --variant=minbase --include=php8.2-cli,php8.2-fpm "$release" "$base/new" "$address" >"$base/log" 2>&1 || {
        tail -n 20 "$base/log" >&2
        exit 1
    }
    echo 'APT::Get::Assume-Yes "true";' >"$base/new/etc/apt/apt.conf.d/yes"
    # Simulates a booted machine, so that packages restart their services.
    printf '#!/bin/sh\necho N 2\n' >"$base/new/sbin/runlevel"
    printf '#!/bin/sh\n' >"$base/new/usr/sbin/policy-rc.d"
    chmod +x "$base/new/sbin/runlevel" "$base/new/usr/sbin/policy-rc.d"
    # This step comes last, so that an interrupted run starts again.
    mv "$base/new" "$base/base"
fi

end_machines() { # kills the machines and this script's other background jobs
    # shellcheck disable=SC2046
    kill -KILL $(jobs -p)
    wait 2>/dev/null
}
trap end_machines EXIT

on() { # on NAME COMMAND...: runs the command in that machine's /root
    local root=$base/$1/root spaces=/proc/${machines[$1]}/ns network=${networks[$1]:-}
    shift
    nsenter --mount="$spaces/mnt" --pid="$spaces/pid_for_children" ${network:+"--net=$network"} chroot "$root" env --chdir=/root "$@"
}

disconnect() { # disconnect NAME: later commands on that machine have only a loopback of their own
    networks[$1]=/proc/${machines[$1]}/ns/net
    nsenter --net="${networks[$1]}" ip link set lo up
}

soon() { # soon COMMAND...: repeats it until it succeeds, for a minute
    local end=$((SECONDS + 60))
    until "$@"; do
        ((SECONDS < end)) || return
        sleep 0.1
    done
}

# machine NAME FILE...: starts a machine with these files in /root. With builds=1 it has the host's Rust, crates and PHP 8.5.
machine() {
    local name=$1 files=$base/$1/changes/root
    shift
    rm -rf "${base:?}/$name"
    mkdir -p "$files" "$base/$name"/{work,root}
    cp -r "$@" "$files"
    unshare --mount --net --pid --fork --kill-child sh -ec '
        cd "$1"
        mount -t overlay -o lowerdir=../base,upperdir=changes,workdir=work overlay root
        mount --rbind /dev root/dev
        if [ "$5" ]; then
            mkdir -p root/root/.cargo/registry "root$4"
            mount --bind "$2" root/usr/local
            mount --bind "$3" root/root/.cargo/registry
            mount --bind "$4" "root$4"
        fi
        mount -t proc proc root/proc
        exec chroot root sh -c "while :; do sleep 1; done"' sh \
        "$base/$name" "$(rustc --print sysroot)" "${CARGO_HOME:-$HOME/.cargo}/registry" "$(realpath -m target/php-8.5/php)" "${builds:-}" &
    machines[$name]=$!
    soon on "$name" test -d /proc/1 2>/dev/null
}

code() { # code FILE HEADING LANGUAGE NUMBER: a block of code under a heading
    awk -v heading="$2" -v begin="\`\`\`$3" -v number="$4" '
        /^```/ { code = !code; wanted = code && here && $0 == begin && ++blocks == number; next }
        !code && /^#/ { here = $0 == heading }
        wanted' "$1"
}

as_documented() { # as_documented NAME HEADING NUMBER [FOLDER]: runs that block of docs/INSTALL.md on a machine
    local commands
    commands=$(code docs/INSTALL.md "## $2" sh "$3")
    [[ -n $commands ]] && on "$1" env --chdir="${4:-.}" sh -ec "$commands"
}
