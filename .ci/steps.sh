# shellcheck shell=bash
# The steps of .ci/run. .ci/deep runs some of them for longer, or with another build.

CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
source .ci/tools.sh
# The runner gives each step its seed.
export PROPTEST_RNG_SEED=${EMBERKEEP_SEED:-1}

# use_profile <cargo profile>: selects the build of the tests and of the server.
use_profile() {
  # Always the whole workspace: for one package cargo chooses other features, and builds everything again.
  all_tests=(cargo test --workspace --locked)
  # The test among the targets selects the features of the tests.
  replayers=(cargo build --workspace --locked --profile "$1" --bin trace --bin get_or_set --test main)
  built=$CARGO_TARGET_DIR/debug
  if [ "$1" != dev ]; then
    all_tests+=(--profile "$1")
    built=$CARGO_TARGET_DIR/$1
  fi
  server=$built/emberkeep
  unit_tests=("${all_tests[@]}" --lib)
  scenarios=("${all_tests[@]}" --test scenarios)
  # A filter finds its tests in either program.
  server_tests=("${scenarios[@]}" --test main)
}
use_profile dev

# Ports, mounts and processes in these namespaces end with the command.
isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)

# This Python has the client libraries, and finds the harness of the end-to-end suites.
e2e_python=(env PYTHONPATH="$PWD/tests/e2e" "$CARGO_TARGET_DIR/clients/venv/bin/python" -B)

need_namespaces() { "${isolated[@]}" true 2>/dev/null || skip "$1: namespaces need root"; }

# Runs a filtered `cargo test`, which would also succeed if the filter matched nothing.
some_tests() {
  # Not awk: that of Debian holds its input back, so a long step would show no progress.
  "$@" | {
    local line ran=
    while IFS= read -r line || [ -n "$line" ]; do
      printf '%s\n' "$line"
      if [[ $line == "test result: ok. "[1-9]* ]]; then ran=1; fi
    done
    [ -n "$ran" ] || { echo "no test passed" && exit 1; }
  }
}

# on_private_network <arguments of the tests…>: runs ignored tests that create hosts. Their thread count is their only limit.
on_private_network() {
  # `ip netns` keeps its names in /run. The tests write the certificate of their hosts to the file that they trust.
  EMBERKEEP_NETWORK=private EMBERKEEP_TEST_NODES=100 SSL_CERT_FILE=/run/emberkeep-tests.pem some_tests "${isolated[@]}" \
    bash -euc 'mount -t tmpfs none /run; touch /run/emberkeep-tests.pem; ip link set lo up; "$@"; exit' hosts \
    "${server_tests[@]}" -- --ignored "$@"
}

# need_hosts <what>: network namespaces, and slow links between them.
need_hosts() {
  need_namespaces "$1"
  prepare hosts
  [ -c /dev/net/tun ] || skip "$1: delays need /dev/net/tun"
}

# prepare <step>: its packages, and the build of the tests.
prepare() {
  install_for "$1"
  step_build
}

# Everything at once, while the compiler works.
step_tools() {
  install_for "${!packages_of[@]}"
  .ci/clients/run --install
  python_tools openapi
  command -v micromamba >/dev/null || return 0
  local name
  for name in grpcurl redis8 s3 valkey9; do conda_tools "$name"; done
}

# The lock files are complete, and everything in them can be downloaded.
step_lock() {
  cargo fetch --locked
  cargo fetch --locked --manifest-path fuzz/Cargo.toml
}

step_layers() { .ci/layers; }

step_links() { .ci/links; }

step_features() { .ci/features; }

step_dependencies() {
  local version=${conda_packages_of[deny]#*=} check=(cargo deny --workspace --locked check --config .ci/deny.toml)
  if command -v micromamba >/dev/null; then conda_tools deny; else cargo_tool cargo-deny "$version"; fi
  "${check[@]}" bans licenses sources
  if timeout 60 cargo deny fetch --config .ci/deny.toml db; then
    "${check[@]}" advisories
  else
    echo "notice: security advisories were not checked: their database is unreachable"
  fi
}

step_format() {
  cargo fmt --all -- --check
  local workspace
  for workspace in fuzz .ci/clients/rust .ci/protobuf; do
    cargo fmt --manifest-path "$workspace/Cargo.toml" -- --check
  done
}

step_scripts() {
  install_for scripts
  .ci/scripts
  .ci/runner-test
}

step_workflow() {
  command -v micromamba >/dev/null || skip "actionlint needs micromamba"
  conda_tools actionlint
  actionlint .github/workflows/*.yml
}

step_linters() { .ci/linters/run; }

# Also checks that the benchmarks compile.
step_clippy() { cargo clippy --workspace --all-targets --locked -- -D warnings; }

step_docs() { RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked; }

# The one build of the server, which all later steps use.
step_build() {
  "${all_tests[@]}" --no-run --quiet
  "${scenarios[@]}" --no-run --quiet
  "${replayers[@]}" --quiet
}

# The redis-rs client and the protobuf generator, built here so that no compiler runs beside the steps that use them.
step_programs() {
  local program
  for program in clients/rust protobuf; do
    cargo build --locked --manifest-path ".ci/$program/Cargo.toml" --target-dir "$CARGO_TARGET_DIR/programs"
  done
}

# The command of the README.
step_test() { cargo test --workspace; }

# The long tests with real processes, which that command leaves out.
step_scenarios() { some_tests "${scenarios[@]}"; }

# The three crates package. `.ci/deep install` builds the packages.
step_crates() { cargo package --workspace --exclude emberkeep-benches --locked --allow-dirty --no-verify; }

# Power cuts on simulated disks.
step_explore() {
  step_build
  "$server" crash-explore --images "${EXPLORE_IMAGES:-10000}" --seed "$EMBERKEEP_SEED"
}

# simulate_sets <filters of tests…>: replica sets in virtual time.
simulate_sets() { EMBERKEEP_SET_SEEDS=${SET_SEEDS:-25} some_tests "${unit_tests[@]}" -- --ignored --nocapture "$@"; }

# Many faults at once, among them power cuts and a bad network.
step_set_faults() { simulate_sets a_replica_set_keeps_its_promises; }

# Injected bugs, damaged files, and interrupted changes of members and zones. With one fault at a time, writes resume within 5 s,
# or health says why not.
step_sets() { simulate_sets replica_set::tests::simulation --skip a_replica_set_keeps_its_promises; }

# Replica sets of real processes: damaged files, frozen and full disks, slow links, new addresses and limits.
step_nemesis() {
  need_hosts "the nemesis"
  unshare --mount .ci/small-disk ext4 true || skip "the nemesis: ext4 cannot be mounted"
  on_private_network nemesis:: --nocapture --test-threads "${NEMESIS_AT_ONCE:-3}"
}

# with_hosts_and_disks <filters of tests…>: long operations on hosts whose links can be cut, and whose disks can be filled.
with_hosts_and_disks() {
  need_hosts "interrupted operations"
  unshare --mount .ci/small-disk ext4 true || skip "interrupted operations: ext4 cannot be mounted"
  on_private_network "$@" --test-threads 3
}
step_operations() { with_hosts_and_disks operations::matrix::sample; }

# A local cluster grows and shrinks under load.
step_autoscale() { some_tests "${server_tests[@]}" cluster::dev -- --ignored; }

# Random commands on the Redis port against a model, with kills.
step_model() {
  EMBERKEEP_MODEL_SECONDS=${MODEL_SECONDS:-30} \
    some_tests "${server_tests[@]}" model -- --ignored --nocapture
}

# The real binary on small file systems that are full.
step_full() {
  need_namespaces "full disks"
  prepare full
  local kind
  for kind in tmpfs ext4; do
    echo "-- $kind"
    unshare --mount .ci/small-disk "$kind" true || skip "full disks: $kind cannot be mounted"
    some_tests unshare --mount .ci/small-disk "$kind" "${server_tests[@]}" full:: -- --ignored --nocapture
  done
  some_tests unshare --mount "${server_tests[@]}" operations::disks:: -- --ignored --nocapture --skip before_a_long_write
  some_tests unshare --mount "${server_tests[@]}" operations::moves:: -- --ignored --nocapture
}

# Replicas, sets and clusters on networks that lose packets and are partitioned.
step_network() {
  need_hosts "network faults"
  # The tests mostly wait, so they all run at once.
  on_private_network network:: --show-output --test-threads 9
}

# Any system call may fail, and every sync is counted.
step_syscalls() {
  if [ "$(id -u)" != 0 ] && [ "$(cat /proc/sys/kernel/yama/ptrace_scope 2>/dev/null || echo 0)" != 0 ]; then
    skip "failing system calls: tracing needs root, or sysctl kernel.yama.ptrace_scope=0"
  fi
  prepare syscalls
  some_tests "${server_tests[@]}" syscalls -- --ignored
}

# The same commands get the same replies from this server, from redis-server, and on collections and scripts from Valkey.
step_differential() {
  prepare differential
  some_tests "${server_tests[@]}" differential -- --ignored --skip differential::collections --skip differential::scripts
  command -v micromamba >/dev/null || skip "Valkey 9 needs micromamba"
  # Only now, because Valkey's package also has the names of Redis.
  conda_tools valkey9
  EMBERKEEP_DIFFERENTIAL_ROUNDS=${DIFFERENTIAL_ROUNDS:-10} \
    some_tests "${server_tests[@]}" -- --ignored differential::collections differential::scripts resp::states
}

# Every tool on two sets while slots move. `scenarios` has the other topologies.
step_clusters() { some_tests "${server_tests[@]}" -- --ignored topologies::every_tool topologies::backups topologies::moving; }

with_s3=("${isolated[@]}" .ci/with-s3)

need_s3() {
  need_namespaces "object storage"
  install_for s3
  command -v micromamba >/dev/null || skip "object storage: SeaweedFS needs micromamba"
  conda_tools s3
}

# Backups in a real S3-compatible server.
step_s3() {
  step_build
  need_s3
  some_tests "${with_s3[@]}" "${server_tests[@]}" topologies::bucket -- --ignored
}

# Dumps and clusters of the current Redis and Valkey.
step_foreign() {
  command -v micromamba >/dev/null || skip "Redis 8 and Valkey 9 need micromamba"
  conda_tools redis8
  conda_tools valkey9
  # Valkey's package also has the names of Redis.
  PATH=$tools/redis8/bin:$PATH some_tests "${server_tests[@]}" topologies::foreign -- --ignored
}

# with_real_servers <arguments of pytest…>: runs tests with Redis 7 and 8, Valkey 9 and their Sentinels.
with_real_servers() {
  need_namespaces "the switch from Redis"
  command -v micromamba >/dev/null || skip "Redis 8 and Valkey 9 need micromamba"
  prepare switch
  .ci/clients/run --install
  (conda_tools redis8 && conda_tools valkey9)
  EMBERKEEP=$server TOOLS=$tools CLIENTS=$CARGO_TARGET_DIR/clients \
    "${isolated[@]}" bash -euc 'ip link set lo up; ip address add 192.0.2.1 dev lo; "$@"; exit' switch \
    "${e2e_python[@]}" -m pytest -p no:cacheprovider --tb=short "$@"
}

# Tests users, the start as redis-server, the switch under load and the way back.
step_switch() { with_real_servers tests/e2e/switch --ignore=tests/e2e/switch/test_{guide,matrix}.py; }

# Runs the guide from-redis.md as printed, and injects a fault at each of its steps.
step_cut_over() { with_real_servers tests/e2e/switch/test_guide.py tests/e2e/switch/test_matrix.py; }

# Runs the commands of the pages on backups, clusters and production.
step_manual() {
  prepare manual
  need_s3
  "${with_s3[@]}" tests/e2e/manual.py "$server"
}

# Runs the tutorial, and the guide to sessions, locks and counters. They use the default ports.
step_tutorial() {
  need_namespaces "the tutorial"
  prepare tutorial
  "${isolated[@]}" bash -euc 'ip link set lo up; "$@"; exit' tutorial \
    tests/e2e/examples.py "$server" docs/tutorial.md docs/sessions-locks-counters.md
}

# Races of the engine's threads, under a scheduler that explores interleavings.
step_shuttle() {
  # A directory of its own, or this build would lock out the steps beside it.
  SHUTTLE_RANDOM_SEED=${SHUTTLE_RANDOM_SEED:-$EMBERKEEP_SEED} SHUTTLE_ITERATIONS=${SHUTTLE_ITERATIONS:-0.2} some_tests \
    cargo test -p emberkeep-storage --features shuttle --test shuttle --locked --target-dir "$CARGO_TARGET_DIR/shuttle"
}

need_traces() { [ -f "${EMBERKEEP_TRACES:-}/reference.csv" ] || skip "hit ratios: set EMBERKEEP_TRACES to the recorded traces"; }

# step_trace [names]: the engine's hit ratios against the reference, with every policy and capacity.
step_trace() {
  need_traces
  step_build
  "$built/trace" --from-reference "$EMBERKEEP_TRACES/reference.csv" --only "${1:-cache2k-web12}"
}

# The container image and the Debian package, and the servers in them.
step_packages() {
  need_namespaces "packages"
  prepare packages
  # The build context is checked without a network, for all platforms.
  cargo fetch --locked
  # Compiles nothing, but writes the list of the binary's sources, which `cargo test` does not.
  cargo build --workspace --locked --bin emberkeep --test main
  # Compressing a debug binary would be most of this step.
  DPKG_DEB_COMPRESSOR_TYPE=none "${isolated[@]}" .ci/packages "$server"
}

# Runs the replica set of the Kubernetes manifest as processes in network namespaces.
step_kubernetes() {
  need_namespaces "kubernetes"
  prepare kubernetes
  tests/e2e/kubernetes.py "$server"
}

step_alerts() {
  install_for alerts
  .ci/alerts
}

step_clients() {
  prepare clients
  .ci/clients/run --emberkeep "$server" --check COMPAT.md
}

# BullMQ, Celery and a consumer group drain a store whose memory or disk is full.
step_drain() {
  prepare clients
  .ci/clients/run --install
  local drain=("${e2e_python[@]}" tests/e2e/jobs/drain.py "$server" "$CARGO_TARGET_DIR/clients")
  "${drain[@]}"
  need_namespaces "draining a full disk"
  unshare --mount .ci/small-disk tmpfs "${drain[@]}"
}

# Runs the script of this name, whose head says what it checks.
check_server() {
  prepare "$1"
  ".ci/$1" "$server"
}
step_readme() { check_server readme; }
step_metrics() { check_server metrics; }
step_tls() { check_server tls; }
step_grpc() { check_server grpc; }
step_browser() { check_server browser; }
step_dashboard() { check_server dashboard; }

# Standard tools for OpenAPI and gRPC use the server.
step_conventions() {
  command -v micromamba >/dev/null || skip "grpcurl needs micromamba"
  prepare conventions
  conda_tools grpcurl
  python_tools openapi
  PATH=$PATH:$tools/openapi/bin tests/e2e/conventions.py "$server"
  "$tools/openapi/bin/python" -B tests/e2e/generated_client.py "$server"
}

# The fuzz targets on their corpus. `.ci/deep fuzz` searches for new inputs.
step_replay() {
  install_for fuzz
  .ci/fuzz replay
}
