#!/usr/bin/env bash
# Runs the files of examples/containers/ in Podman's containers: a rolling deploy under load, a kill, and a stop of all.
# After each, every host must have the exact total. Ends with "N passed, N failed". Needs root.
# Usage: run.sh [compose|kubernetes]
#   EPHPM_KV_SO   the module, for Debian 12's PHP (default: modules/ephpm_kv.so)
set -uo pipefail
cd "$(dirname "$0")/../../.." || exit
. scripts/results.sh

if (($$ != 1)); then
    ((EUID == 0)) || { echo 'make test-containers needs root' >&2; exit 1; }
    scripts/setup.sh containers && scripts/conda.sh target/conda/compose docker-compose || exit
    # Creates the base image.
    (. scripts/archive.sh && . scripts/machines.sh && trap - EXIT) || exit
    # The containers reach no other network, and end with this script.
    exec unshare --net --pid --fork --mount-proc --kill-child "$PWD/tests/containers/podman/run.sh" "$@"
fi

repository=$PWD
work=/run/test
mount -t tmpfs -o mode=755 tmpfs /run && mount -t tmpfs tmpfs /dev/shm && ip link set lo up || exit
mkdir -p $work/{image,pool}
# Podman's DNS server would forward unknown names to this machine's.
: >$work/resolv.conf
mount --bind $work/resolv.conf /etc/resolv.conf || exit
export CONTAINERS_CONF=$work/containers.conf CONTAINERS_STORAGE_CONF=$work/storage.conf DOCKER_HOST=unix://$work/socket
cat >$CONTAINERS_CONF <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=$(ulimit -Hu):$(ulimit -Hu)"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "$work/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
END
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' $work/storage $work/run >$CONTAINERS_STORAGE_CONF
trap 'podman rm --all --force --time 0 &>/dev/null' EXIT

soon() { # soon COMMAND...: repeats it until it succeeds, for a minute
    local end=$((SECONDS + 60))
    until "$@" >$work/last 2>&1; do
        ((SECONDS < end)) || { echo "not within a minute: $*: $(<$work/last)" && return 1; }
        sleep 0.3
    done
}

build_image() { # the last stage of the Dockerfile, on a stand-in for the others
    cp tests/containers/podman/{Dockerfile,page.php} php/bin/ephpm-kv $work/image
    cp "${EPHPM_KV_SO:-modules/ephpm_kv.so}" $work/image/ephpm_kv.so
    { echo 'FROM official' && tac Dockerfile | sed '/^FROM /,$d' | tac; } >>$work/image/Dockerfile
    tar -C target/packages/base --exclude=./var/cache --exclude=./usr/share/doc -c . | podman import - localhost/debian &&
        podman build --network none --pull=never --tag docker.io/library/php-ephpm_kv $work/image
}

# The load balancer has a file with the address of each of its hosts. One client sends its requests in turn.
ask() { # ask ADDRESS QUERY
    env -i REQUEST_METHOD=GET SCRIPT_FILENAME=/var/www/html/page.php QUERY_STRING="$2" \
        timeout 20 cgi-fcgi -bind -connect "$1:9000" </dev/null | tail -n 1
    echo
}
admit() { # admit CONTAINER...: once the file's own probe succeeds. Without systemd, Podman runs no probe by itself
    local name
    for name; do
        soon podman healthcheck run "$name" || return
        podman inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$name" >$work/address &&
            mv $work/address "$work/pool/$name" || return
    done
}
between_requests() { # between_requests COMMAND...
    { flock 9 && "$@" 9>&-; } 9>$work/turn
}
count_everywhere() {
    local host
    for host in "$work"/pool/*; do
        [[ ! -e $host ]] || ask "$(<"$host")" count >>$work/answers
    done
}
load() {
    while sleep 0.05; do
        between_requests count_everywhere
    done
}
withdraw() { # withdraw CONTAINER...
    between_requests rm "${@/#/$work/pool/}"
}
has_answers() { (($(wc -l <$work/answers) >= $1)); }
serve() { soon has_answers $(($(wc -l <$work/answers) + 20)); }
has_total() {
    local host found
    for host in "$work"/pool/*; do
        found=$(ask "$(<"$host")" total)
        [[ $found == "$1" ]] || { echo "${host##*/} has $found" && return 1; }
    done
}
compare_totals() {
    local total degraded
    ! grep -nv -m 5 '^counted ' $work/answers || { echo 'requests have failed or were refused' && return 1; }
    read -r total degraded < <(awk '{ total += $2; degraded += $3 } END { print total, degraded }' $work/answers)
    soon has_total "$total" && echo "so far $total increments, $degraded of them degraded; each host has $total" >$work/result
}
is_exact() { serve && between_requests compare_totals; }
begin() { # begin CONTAINER...
    : >$work/answers
    admit "$@" && [[ $(ask "$(<"$work/pool/$1")" begin) == 'done' ]]
}
# A killed owner takes the writes of its last milliseconds with it. So the kill comes when the copies have arrived.
kill_when_copied() {
    compare_totals && podman kill "$1" && rm "$work/pool/$1"
}
have_stopped_in_order() { # have_stopped_in_order CONTAINER...
    local name
    for name; do
        [[ $(podman inspect --format '{{.State.ExitCode}}' "$name") == 0 ]] || { echo "$name was killed" && return 1; }
        ! podman logs "$name" 2>&1 | grep -E 'ERROR|Warning' || return
    done
}

compose() { "$repository/target/conda/compose/bin/docker-compose" --project-directory $work/shop "$@"; }
services=(shop-web{1,2,3}-1)
compose_start() {
    mkdir $work/shop && cp examples/containers/compose.yaml $work/shop || return
    (umask 077 && openssl rand -hex 32 >$work/shop/ephpm_kv.secret)
    podman system service --time 0 "$DOCKER_HOST" &>$work/service.log &
    soon compose ls && compose up --detach --pull never && begin "${services[@]}" && is_exact
}
compose_rolling_deploy() {
    local n
    for n in 1 2 3; do
        withdraw shop-web$n-1 && compose up --detach --force-recreate web$n && admit shop-web$n-1 && serve || return
    done
    is_exact
}
compose_kill() {
    between_requests kill_when_copied shop-web2-1 && serve && compose start web2 && admit shop-web2-1 && is_exact
}
compose_stop_of_all() {
    withdraw "${services[@]}" && compose stop && have_stopped_in_order "${services[@]}" && compose down &&
        compose up --detach && admit "${services[@]}" && is_exact
}

# kubelet.php sets these.
run=() pre_stop=() min_ready=
create_pod() { # create_pod NUMBER
    php -n -d extension=ctype tests/containers/podman/kubelet.php $work/kubernetes.yaml "$work/web-$1" "web-$1" "10.89.7.1$1" \
        "machine-$(($1 % 3))" >$work/pod || { cat $work/pod && return 1; }
    # shellcheck source=/dev/null
    . $work/pod
    podman run --detach --pull never --network pods "${run[@]}"
}
kubernetes_start() {
    sed "s/# Replace this line.*/$(openssl rand -hex 32)/" examples/containers/kubernetes.yaml >$work/kubernetes.yaml
    podman network create --subnet 10.89.7.0/24 pods && create_pod 1 && create_pod 2 && create_pod 3 &&
        begin web-{1,2,3} && is_exact
}
kubernetes_rolling_deploy() {
    local n
    for n in 1 2 3; do
        create_pod $((n + 3)) && admit web-$((n + 3)) && sleep "$min_ready" && podman exec web-$n "${pre_stop[@]}" &&
            withdraw web-$n && podman stop web-$n && have_stopped_in_order web-$n && podman rm web-$n || return
    done
    is_exact
}
kubernetes_kill() {
    between_requests kill_when_copied web-5 && serve && podman rm web-5 && create_pod 8 && admit web-8 && is_exact
}
kubernetes_stop_of_all() { # The containers stop. The pods stay, and with them their volumes.
    withdraw web-{4,6,8} && podman stop web-{4,6,8} && have_stopped_in_order web-{4,6,8} && podman start web-{4,6,8} &&
        admit web-{4,6,8} && is_exact
}

check 'the image' build_image
((failed == 0)) || exit
load &
for example in ${1:-compose kubernetes}; do
    before=$failed
    for step in start rolling_deploy kill stop_of_all; do
        check "$example: ${step//_/ }" "${example}_$step"
        if ((failed != before)); then
            podman ps --all --quiet | xargs -r -n 1 podman logs --names --tail 15
            break
        fi
        echo "        $(<$work/result)"
    done
    between_requests rm -f "$work"/pool/*
    podman rm --all --force --time 0 &>/dev/null
done
summary
