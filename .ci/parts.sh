# The parts of .ci/long. Each has a row, and may have a function `part_NAME` that takes the arguments.
#
#   part NAME 'DESCRIPTION' 'PATH…' ['FILTER…']
#
# `.ci/long changed` chooses a part if a changed path starts with one of its paths. A part without paths takes hours,
# and is for releases. The filters select slow tests. The gate runs exactly the slow tests that no filter selects.
# shellcheck shell=bash

parts=()
declare -A descriptions paths filters
part() {
    parts+=("$1")
    descriptions[$1]=$2 paths[$1]=$3 filters[$1]=${4:-}
}

manifests="Cargo. .cargo/ $(echo {store,client,client/*,node}/Cargo.toml)"
simulated='store/ node/ sim/ client/agent client/protocol client/requests'
storage='store/src/disk node/src/env node/src/raft node/src/storage node/src/transfer node/src/service/save'
host='store/src/proc client/guard client/host client/mount'
capture="client/agent client/cut client/files $host"
packaged='deploy/package deploy/systemd deploy/config tests/debian.sh'
external=tests/tests/external

# `seconds DURATION` converts 90s, 20m or 4h.
seconds() {
    local -A units=([s]=1 [m]=60 [h]=3600)
    [[ $1 =~ ^([1-9][0-9]*)([smh])$ ]] || { echo "$1 is not a duration; write 90s, 20m or 4h" >&2; return 2; }
    echo $((BASH_REMATCH[1] * units[${BASH_REMATCH[2]}]))
}
fresh_seed() { echo $(($(od -An -N4 -tu4 /dev/urandom))); }
# `build PROGRAM…` uses the features of `cargo test --workspace`, so that nothing is built twice.
build() { cargo build --quiet --locked --workspace --profile optimised --features cairn-sim/crash-points "${@/#/--bin=}"; }
# Builds both programs with the optimisation and the features that users get.
build_release() { cargo build --quiet --release --locked --bins -p cairn-node -p cairn-client --features cairn-client/kubernetes; }
simulate() {
    build cairn-sim
    "$programs/cairn-sim" run --seeds "$1"
}
need_mounts() { [ "$EUID" = 0 ] && [ -c /dev/fuse ] || exit 77; }

part lint 'clippy with the other sets of features, and rustdoc' "$manifests clippy.toml store/ client/ node/ sim/ tests/src"
part_lint() {
    # Tests are built with crash points and Kubernetes, and users build without them.
    cargo clippy --workspace --bins --locked -- -D warnings
    cargo clippy -p cairn-client --lib --no-default-features --locked -- -D warnings
    RUSTDOCFLAGS="-D warnings --cfg tokio_unstable" cargo doc --workspace --no-deps --locked
}

part install 'each way to install Cairn with cargo' "$manifests client/src/facade client/src/lib.rs docs/rust.md tests/cargo-install.sh"
part_install() { tests/cargo-install.sh; }

part licences 'the licences and the sources of all dependencies' "$manifests"
part_licences() {
    want cargo-deny cargo-deny
    command -v cargo-deny > /dev/null || return 77
    cargo deny --workspace --locked check licenses sources
}

part scenarios '[COUNT] four seeds of each scenario, and of the test of determinism' "$simulated"
part_scenarios() { CAIRN_TEST_SEEDS=${1:-4} cargo test-all --locked --test scenarios --test determinism; }

part fixed-seeds '[FROM..TO] 300 simulation runs, in which every kind of call must succeed' "$simulated"
part_fixed-seeds() { simulate "${1:-1..301}"; }

part seeds '[DURATION] simulation runs with fresh seeds, for 10m' "$simulated"
part_seeds() {
    local span end from batch=$((10 * $(nproc)))
    span=$(seconds "${1:-10m}")
    build cairn-sim
    for ((end = SECONDS + span, from = $(fresh_seed); SECONDS < end; from += batch)); do
        simulate "$from..$((from + batch))" | sed -n "1s/^/from $from: /p"
    done
}

part coverage '2,000 simulation runs, in which every fault and rejection must occur' ''
part_coverage() { simulate 1..2001; }

part plants '[BUG…] the simulation catches each planted bug' "$simulated"
part_plants() { sim/plants/run "$@"; }

part fuzz '[DURATION [TARGET…]] the parsers of untrusted input, for 15m in all' \
    'tests/fuzz tests/parsers tests/corpus store/ client/protocol client/files client/cut client/kubernetes/src/authority
     client/kubernetes/src/quantity client/service/src/env_file client/service/src/run_command node/history/src/format node/src/config node/src/raft'
part_fuzz() {
    local span
    span=$(seconds "${1:-15m}")
    tests/fuzz/run "$span" "${@:2}"
}

part stress 'short soaks, ten nodes, and the limits of memory and connections' \
    "$storage node/src/access node/src/background tests/soak tests/src/site tests/tests/scale" \
    'is_lost_when_nodes_ is_lost_in_a_network_partition survives_repeated_node_failures
     scale::ten_nodes:: scale::memory:: scale::connection_limit::'

part restarts '[COUNT] twenty rolling restarts under load fail no save' "$storage client/requests"
part_restarts() { CAIRN_ROLLING_ROUNDS=${1:-20} slow_tests compat::rolling::; }

part soak '[KIND [FLAG…]] every kind of soak, with optimised programs' "$storage tests/soak tests/src/site"
part_soak() { tests/soak/run "$@"; }

part reftest '[DURATION] the reference test with fresh seeds, for 20m in all' \
    "$capture $packaged tests/tests/reftest tests/src/mounts" \
    'reftest::on_xfs reftest::on_btrfs reftest::on_overlayfs_of_one_ reftest::under_the_shipped_unit'
part_reftest() {
    local span count
    span=$(seconds "${1:-20m}")
    need_mounts
    need_test_programs
    count=$(slow_tests --list reftest:: | grep -c ': test$')
    CAIRN_TEST_SEED=$(fresh_seed) CAIRN_TEST_SECONDS=$(((span + count - 1) / count)) \
        slow_tests reftest:: --nocapture --test-threads 1
}

part programs 'the other real programs, containers and file systems' "$capture store/src/disk $external" \
    'programs::appended_log_ programs::cuts_ programs::etcd_ programs::memory_map_ programs::postgres_that_is_killed_
     programs::prometheus_ programs::redis_ programs::upgrade:: external::containers:: external::file_systems::'

part cuts '[COUNT] SQLite and PostgreSQL recover from 200 cuts each' "$capture $external/programs"
part_cuts() {
    need_test_programs
    CAIRN_TEST_CUTS=${1:-200} slow_tests programs::cuts_
}

part losses '[COUNT] real programs under --sync keep every record through 200 losses of a machine' \
    "$capture $storage $external/programs"
part_losses() {
    need_mounts
    need_all_programs
    CAIRN_TEST_LOSSES=${1:-200} slow_tests programs::losses:: --nocapture
}

part s3 'global storage on two S3 servers' \
    'node/history node/src/history node/src/global node/src/background/global node/src/env node/src/transfer tests/s3d tests/src/store tests/tests/global' \
    'global::s3 global::seaweed:: global::bucket::server:: global::bucket::interrupted::'

part bucket 'real programs continue from Ceph, MinIO, Garage, SeaweedFS, Azurite, a directory and a slow line' \
    "node/history node/src/history node/src/service/history node/src/env client/host tests/src/store $external/programs" \
    'programs::bucket:: programs::gitea:: programs::slow_line::'

part http 'the status page in a browser, Prometheus, and a load balancer' \
    "node/src/service node/src/support client/views deploy/prometheus tests/src/browser $external/page $external/pri $external/prom" \
    'external::page:: external::primary:: external::prometheus::'

part benchmarks 'a short run of each benchmark' \
    'client/bench client/python/src tests/bench tests/need.sh tests/tests/scale/bench
     tests/kubernetes/cases/postgres tests/kubernetes/cases/speed tests/kubernetes/support/checks' 'scale::bench::'
part_benchmarks() {
    need_mounts
    want litestream litestream
    want torchrun pytorch-cpu
    hash litestream torchrun weed || return 77
    build cairn cairnd
    tests/bench/run "$programs" --quick
}

part pacemaker 'the resource agent' "deploy/ocf $host $external/ocf" 'external::ocf::'

part packages 'the .deb, the .rpm and the units, under systemd' \
    "$packaged $host node/src/bin docs/install.md tests/package.sh $external/systemd" 'external::systemd::'
part_packages() {
    build cairn cairnd
    tests/package.sh "$programs"
}

part release "the release's files, and a failover from the archive, the package, the wheel and the image" \
    "$packaged deploy/release deploy/container deploy/helm client/python/build-wheel client/python/pyproject tests/release.sh"
part_release() {
    build cairn cairnd
    tests/release.sh "$programs"
}

part databases 'SQLite and PostgreSQL under the installed unit' "$capture $packaged tests/databases"
part_databases() {
    build cairn cairnd
    tests/databases.sh "$programs"
}

part restores 'PostgreSQL through a late disk, a restored machine and a removed name' \
    "$host $packaged client/agent client/service tests/restores.sh"
part_restores() {
    build cairn cairnd
    tests/restores.sh "$programs"
}

part runbooks "the operator's runbooks as they are written, on machines with the package" \
    "$packaged node/src/bin docs/operations.md docs/global-storage.md tests/runbooks.sh"
part_runbooks() {
    build cairn cairnd
    tests/runbooks.sh "$programs"
}

part services 'programs, units and containers as services, on machines that fail' \
    "$host $packaged client/agent client/service tests/services"
part_services() {
    build cairn cairnd
    tests/services/run "$programs"
}

part services-v1 'the same on machines with cgroup v1' 'client/guard client/service tests/debian.sh tests/services'
part_services-v1() { CGROUPS=1 part_services; }

part image 'the agent in our own image, with --sync and with a bucket' "$host $packaged deploy/container tests/image.sh"
part_image() {
    build cairn cairnd
    tests/image.sh "$programs"
}

part apparmor 'the hints for a mount that AppArmor refuses, in an emulated guest' 'client/mount tests/apparmor.sh tests/guest.sh'
part_apparmor() {
    build cairn cairnd
    tests/apparmor.sh "$programs"
}

part kubernetes 'the manifests, and two cases in a real cluster' \
    "deploy/container deploy/helm deploy/kubernetes client/kubernetes $host tests/kubernetes $external/kubernetes" 'external::kubernetes::'
part_kubernetes() {
    build cairn cairnd
    tests/kubernetes/run "$programs" short
}

part cgroup-v2 '[CASE…] pods and containers on a host with only cgroup v2 and systemd, in an emulated guest' \
    'client/guard client/kubernetes/src/agent client/kubernetes/src/volumes client/service deploy/helm/cairn/templates/daemonset
     tests/debian.sh tests/guest.sh tests/kubernetes'
part_cgroup-v2() {
    need_test_programs
    need openssl openssl
    build cairn cairnd
    tests/kubernetes/run --guest "$programs" "$@"
}

part lab '[CASE…] every case in that cluster, with release programs' ''
part_lab() {
    need_all_programs
    build_release
    tests/kubernetes/run "$CARGO_TARGET_DIR/release" "$@"
}

part older-lab '[SEED] the cases that copy, restore or delete volumes, in a cluster with a past' ''
part_older-lab() {
    local seed=${1:-$(fresh_seed)}
    echo "seed $seed"
    need_all_programs
    build_release
    tests/kubernetes/run --past "$seed" "$CARGO_TARGET_DIR/release" copies
}

part wheel 'the installation of the Python package from git and from a wheel' 'client/python docs/python.md'
part_wheel() {
    need_test_programs
    build cairn cairnd
    PATH=$programs:$PATH client/python/check install
}

part torch '[ARGUMENT…] the newest and the oldest PyTorch, and a training job that loses a machine' \
    'client/python client/src/bin/cairn/serve docs/training.md tests/training.sh'
part_torch() {
    want torchrun pytorch-cpu
    command -v torchrun > /dev/null || return 77
    build_release
    local programs=$CARGO_TARGET_DIR/release tools=$CARGO_TARGET_DIR/torch
    "$(dirname "$(command -v torchrun)")/python" -m venv --system-site-packages "$tools"
    "$tools/bin/pip" install --quiet pytest transformers accelerate lightning pandas pyarrow
    [ "$EUID" != 0 ] || need sbatch slurm-wlm
    PATH=$programs:$PATH "$tools/bin/python" -m pytest -rfEs -p no:cacheprovider client/python/tests/{training,test_fsspec.py} "$@"
    if command -v micromamba > /dev/null; then
        [ -x "$tools-oldest/bin/pytest" ] ||
            micromamba create -q -y -p "$tools-oldest" --override-channels -c conda-forge 'pytorch=2.4=cpu_generic*' pytest
        PATH=$programs:$PATH "$tools-oldest/bin/pytest" -rfEs -p no:cacheprovider client/python/tests/training/test_{checkpoint,ranks}.py
    else
        echo "SKIPPED: installing the oldest torch needs micromamba" >&2
    fi
    tests/training.sh "$programs"
}
