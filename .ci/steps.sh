# Sourced from the repository's root. The slow steps, which run only if their inputs differ from those with which they
# last passed. The server is no input: `.ci/all` runs them all, before an issue is resolved or a release is made.
declare -A inputs=(
    [applications]="tests/apps"
    [benchmark_scripts]="bench .ci/bench-scripts"
    [browser]="tests/console src/http/console"
    [generated_clients]="docs/openapi.json .ci/clients"
    [kubernetes]="deploy/helm deploy/kubernetes.yaml tests/kubernetes raft/src/service/admin/formation.rs raft/src/service/admin/joins.rs"
    [manual_clients]="docs/use/connect.md docs/use/lock-clients.md tests/manual"
    [moves]="tests/moves src/follow src/backup storage raft/state/src/commands/following"
    [mutants]="raft/src/mutant.rs jepsen/src/mutants.rs jepsen/src/checker"
    [older_upgrades]="tests/cluster/compat raft/codec raft/state/src/entry/codec raft/src/transport"
)

export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=none
# A fixed seed, so that a failure is caused by the change under test.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
# What is kept outside the repository. Without the releases' programs, the tests build them from their commits.
if [[ -d ../shared/released ]]; then
    export STEADFAST_TEST_RELEASED=${STEADFAST_TEST_RELEASED:-$(realpath ../shared/released)}
fi
if [[ -d ../shared/histories ]]; then
    export STEADFAST_TEST_HISTORIES=${STEADFAST_TEST_HISTORIES:-$(realpath ../shared/histories)}
fi
target=${CARGO_TARGET_DIR:-target}
steadfast=$target/debug/steadfast
OLDER_UPGRADES='test(/^compat::upgrade::release_0_[12]_/)'

# Runs those of the ignored tests that a filter selects. Each fails if what it needs is missing.
ignored() {
    cargo nextest run --locked --run-ignored only --filterset "$1"
}

# Building the programs in Java and Go runs their linters: javac's warnings, gofmt and go vet. rueidis is left
# out, because its locks allow a write 20 ms, which takes an optimised build.
run_applications() {
    PATH=$tools/go/bin:$PATH tests/apps/run "$steadfast" --reference none celery bullmq redis-py-cache node-redis-cache \
        spring-boot redisson jcache-tck go-redis asynq gomemcache spymemcached xmemcached
}

run_benchmark_scripts() {
    .ci/bench-scripts "$steadfast"
}

run_browser() {
    tests/console/run "$steadfast"
}

run_generated_clients() {
    .ci/clients
}

run_kubernetes() {
    local previous=()
    if [[ -v STEADFAST_TEST_RELEASED ]]; then
        xz --decompress --stdout "$STEADFAST_TEST_RELEASED/9d04e47-binary.xz" >"$target/steadfast-0.3"
        chmod +x "$target/steadfast-0.3"
        previous=(--previous "$target/steadfast-0.3")
    else
        printf '\n== SKIPPED the upgrades on Kubernetes: STEADFAST_TEST_RELEASED is not set\n'
        previous=(chart orders life tls-and-backups)
    fi
    cargo build --manifest-path storage/Cargo.toml --locked --target-dir "$target/storage"
    PATH=$(realpath "$target/storage/debug"):$tools/kubernetes/bin:$tools/minio-server/bin:$PATH \
        tests/kubernetes/run "$steadfast" "${previous[@]}"
}

run_manual_clients() {
    # .ci/install puts Go there if the system's is missing or too old.
    PATH=$tools/go/bin:$PATH tests/manual/run "$steadfast"
}

run_moves() {
    local storage=(--manifest-path storage/Cargo.toml --locked --target-dir "$target/storage")
    cargo clippy "${storage[@]}" -- -D warnings
    cargo build "${storage[@]}"
    PATH=$(realpath "$target/storage/debug"):$tools/minio-server/bin:$PATH tests/moves/run "$steadfast" --seed 1
}

run_mutants() {
    cargo build --locked --features mutants
    # Two control runs are enough beside the faults that .ci/run always injects.
    "$steadfast" jepsen mutants --control 2 --dir "$(mktemp -d "$target/mutants-XXXX")"
}

run_older_upgrades() {
    ignored "$OLDER_UPGRADES"
}

# Prints a step's line of .ci/passed: its name, and a hash of the names and contents of its inputs.
fingerprint() {
    local paths hash
    read -ra paths <<<"${inputs[$1]}"
    ls -d "${paths[@]}" >/dev/null || return
    hash=$(git ls-files -z --cached --others --exclude-standard "${paths[@]}" | LC_ALL=C sort -z | xargs -0 sha256sum | sha256sum)
    echo "$1 ${hash:0:16}"
}

is_due() {
    [[ -v RECORD ]] || ! grep --quiet --line-regexp --fixed-strings "$(fingerprint "$1")" .ci/passed
}

# Runs a step if it is due, and otherwise says that it is skipped.
if_changed() {
    if ! is_due "$1"; then
        printf '\n== SKIPPED %s: it has passed with these inputs: %s\n' "$1" "${inputs[$1]}"
        return
    fi
    local line
    line=$(fingerprint "$1")
    printf '\n== %s (%d s)\n' "$1" "$SECONDS"
    "run_$1"
    # Steps end side by side, and `sed` replaces the file, so the lock is on its folder.
    [[ ! -v RECORD ]] || flock .ci sed --in-place "s/^$1 .*/$line/" .ci/passed
}
