# shellcheck shell=bash disable=SC2034
# What .ci/run and .ci/all share. Sourced from the repository's root.
source .ci/tools.sh

export CARGO_INCREMENTAL=0
# A fixed seed, so that a failure is caused by the change under test.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
# What is kept outside the repository. Without the releases' programs, the tests build them from their commits.
if [[ -d ../shared/released ]]; then
    export STEADFAST_TEST_RELEASED=${STEADFAST_TEST_RELEASED:-$(realpath ../shared/released)}
fi
if [[ -d ../shared/histories ]]; then
    export STEADFAST_TEST_HISTORIES=${STEADFAST_TEST_HISTORIES:-$(realpath ../shared/histories)}
fi
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")

# The ignored tests that .ci/all runs. .ci/run runs all the others.
MEMORY_TESTS='test(/^memory_limit::/)'

# ignored FILTER [FLAG...]: runs those of the ignored tests that the filter selects. Each fails if what it needs is missing.
ignored() {
    local log status=0
    log=$(mktemp)
    cargo nextest run --locked --run-ignored only --status-level pass --filterset "$@" 2>&1 | tee "$log" || status=$?
    printf '\nThe slowest tests:\n'
    sed -n 's/^ *PASS \[ *\([0-9.]*s\)\] ([^)]*)/\1/p' "$log" | sort --numeric-sort --reverse | sed -n 1,20p
    rm "$log"
    return "$status"
}
