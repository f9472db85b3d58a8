#!/usr/bin/env bash
# A new user's way, on four small Debian machines: two commands start a node, five lines of Python save and load, and a
# training job of two ranks survives the loss of a machine. Needs root, and a conda environment with torch: the one of
# `torchrun` on PATH, or a new one if micromamba is installed.
#
#   tests/training.sh [DIRECTORY-OF-PROGRAMS]    # default: a dist build
set -euo pipefail
programs=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."
[ "$EUID" = 0 ] || { echo "SKIPPED: installing the packages needs root" >&2; exit 77; }

. tests/need.sh
. tests/debian.sh
want torchrun pytorch-cpu
torch=$(dirname "$(dirname "$(command -v torchrun)")")
[ -d "$torch/conda-meta" ] || { echo "SKIPPED: there is no conda environment with torch" >&2; exit 77; }
debian_options=(--bind-ro="$torch")

step() { printf '\n== %s (after %s s)\n' "$*" "$SECONDS"; }

# `on MACHINE LINE` shows a command line and runs it.
on() {
    echo "$1# $2"
    debian_run "$1" bash -euc "cd /srv; $2" < /dev/null
}

# `five_lines MACHINE [VARIABLE=VALUE]` saves and loads the machine's name.
five_lines() {
    debian_run "$1" env PYTHONPATH=/srv/python "${@:2}" python3 << END | grep -x "b'$1'"
import cairnstore
with cairnstore.create("hello/$1", replicas=0) as file:
    file.write(b"$1")
with cairnstore.open("hello/$1") as file:
    print(file.read())
END
}

# `start_job NAME STEPS LOG MACHINE MACHINE` starts a rank on each machine. Rank N writes to LOG.N.
start_job() {
    local name=$1 steps=$2 log=$debian/$3 master=10.78.0.${4#h} rank=0 machine
    ranks=()
    for machine in "${@:4}"; do
        debian_run "$machine" env PYTHONPATH=/srv/python OMP_NUM_THREADS=1 GLOO_SOCKET_IFNAME=eth0 \
            MASTER_ADDR="$master" MASTER_PORT=29500 WORLD_SIZE=2 RANK=$rank \
            "$torch/bin/python" /srv/train_distributed.py --name "$name" --steps "$steps" < /dev/null > "$log.$rank" 2>&1 &
        ranks+=($!)
        rank=$((rank + 1))
    done
}

# `finish_job LOG` waits for both ranks.
finish_job() {
    if ! { wait "${ranks[0]}" && wait "${ranks[1]}"; }; then
        tail -n 30 "$debian/$1".*
        return 1
    fi
}

step "four machines"
# The machines have no route to a mirror once they have booted, so they get what the package recommends now.
debian_create h1 systemd python3 procps ca-certificates fuse3
debian_packages "$debian/h1/srv" ${programs:+--programs "$programs"}
"$torch/bin/python" -m pip install --quiet --root-user-action=ignore --target "$debian/h1/srv/python" \
    "git+file://$PWD#subdirectory=client/python"
cp client/python/examples/train_distributed.py "$debian/h1/srv"
for machine in h2 h3 laptop; do debian_copy h1 $machine; done
debian_connect h1 h2 h3 laptop
for machine in h1 h2 h3 laptop; do debian_boot $machine; done

step "two commands, and five lines of Python"
on h1 "apt-get install -qq ./cairn_*.deb > /dev/null"
on h1 "cairn-setup init --advertise 10.78.0.1"
five_lines h1

step "the same lines on a machine without a node"
on laptop "apt-get install -qq ./cairn_*.deb > /dev/null"
debian_run h1 cairn key new laptop --on hello | install -m 0600 /dev/stdin "$debian/laptop/srv/key"
five_lines laptop CAIRN_KEY=/srv/key

step "two more nodes"
for machine in h2 h3; do
    token=$(debian_run h1 cairn node invite 2> /dev/null | grep -o 'cairn-join:.*')
    on $machine "apt-get install -qq ./cairn_*.deb > /dev/null"
    debian_run $machine cairn-setup join --advertise "10.78.0.${machine#h}" --token "$token"
done
# shellcheck disable=SC2016
eventually debian_run h1 sh -c '[ "$(cairn -o jsonl node ls | grep -c "\"voter\":true")" = 3 ]'

step "a job on h1 and h2 loses h1, with its node and rank 0"
start_job train/job 1000000 first h1 h2
until grep -qs "saved step 30" "$debian/first.0"; do
    kill -0 "${ranks[@]}" || finish_job first
    sleep 0.1
done
debian_kill h1
# Exit 1 means that rank 1 has already failed by itself.
debian_run h2 pkill --signal KILL --full train_distributed.py || [ $? = 1 ]
wait "${ranks[@]}" 2> /dev/null || true
on h2 "cairn history train/job"
saved=$(debian_run h2 cairn -o json show train/job | grep -oP '"step": *"\K[0-9]+' | sort -n | tail -n 1)
[ "$saved" -ge 30 ]

step "it resumes on h3 and h2"
start_job train/job $((saved + 20)) resumed h3 h2
finish_job resumed
grep -x "resumed after step $saved" "$debian/resumed.0"

step "an undisturbed job has the same losses"
start_job train/reference $((saved + 20)) reference h2 h3
finish_job reference
diff <(grep ^step "$debian/reference.0" | tail -n 20) <(grep ^step "$debian/resumed.0")
grep -H "^step $((saved + 20)) " "$debian"/{resumed,reference}.0 | sed "s|^$debian/||"

step "passed"
