# Sourced by the scripts that count tests and end with "N passed, N failed".
passed=0
failed=0
skipped=0

# add_counts NAME STATUS PASSED FAILED: adds the results of one suite.
# If the suite fails without a failed test, or runs no test, it counts as one failure.
add_counts() {
    local name=$1 status=$2 good=$3 bad=$4
    if ((status != 0 && bad == 0)); then
        echo "$name: exited with status $status" >&2
        bad=1
    elif ((good + bad == 0)); then
        echo "$name: ran no tests" >&2
        bad=1
    fi
    passed=$((passed + good))
    failed=$((failed + bad))
}

# add_log NAME STATUS LOG: adds the summary lines in a log, both nextest's and "N passed, N failed".
add_log() {
    local good bad left_out
    read -r good bad left_out < <(sed -E 's/\x1b\[[0-9;]*m//g' "$3" | awk '
        / Summary \[/ { for (i = 2; i <= NF; i++) { if ($i ~ /^passed/) good += $(i - 1); if ($i ~ /^(failed|timed)/) bad += $(i - 1) } }
        /^[0-9]+ passed, [0-9]+ failed/ { good += $1; bad += $3; left_out += $5 }
        END { print good + 0, bad + 0, left_out + 0 }')
    skipped=$((skipped + left_out))
    add_counts "$1" "$2" "$good" "$bad"
}

# run_suite NAME LOG COMMAND...: runs a nested suite and adds its results.
# The output gets a prefix, so that an outer script does not count the suite twice.
run_suite() {
    "${@:3}" 2>&1 | tee "$2" | sed "s/^/$1: /"
    add_log "$1" "${PIPESTATUS[0]}" "$2"
}

pass() { # pass NAME
    echo "ok      $1"
    passed=$((passed + 1))
}

fail() { # fail NAME STATUS
    echo "FAILED  $1: exited with status $2"
    failed=$((failed + 1))
}

check() { # check NAME COMMAND...: passes if the command succeeds, and shows its output otherwise
    local output
    output=$(mktemp)
    if "${@:2}" >"$output" 2>&1; then
        pass "$1"
    else
        fail "$1" $?
        tail -n 50 "$output"
    fi
    rm "$output"
}

skip() { # skip NAME: counts a test or a suite that this machine cannot run
    echo "skipped $1"
    skipped=$((skipped + 1))
}

summary() { # prints the totals; fails if a test failed or none passed
    echo "$passed passed, $failed failed$( ((skipped == 0)) || echo ", $skipped skipped")"
    ((failed == 0 && passed > 0))
}
