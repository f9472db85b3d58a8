# Reads the arguments of patch-bench.sh or sync-bench.sh, and loads their helpers. The array `all` names the parts.

programs=$(realpath "${1:?pass the directory of cairn and cairnd}")
parts=("${@:2}")
[ $# -gt 1 ] || parts=("${all[@]}")
for part in "${parts[@]}"; do
    [[ " ${all[*]} " == *" $part "* ]] || { echo "unknown part: $part; choose from ${all[*]}" >&2; exit 2; }
done
logs=${LOGS:+$(realpath -m "$LOGS")}
cd "$(dirname "$0")/.."
. tests/need.sh
. tests/bench.sh
. tests/patch-bench/cluster.sh
. tests/patch-bench/table.sh
need python3 python3
need pgrep procps
python=("$(python3 -c 'import sys; print(sys.executable)')" "$PWD/tests/patch-bench/workloads.py")
unset "${!CAIRN_@}" "${!PG@}"

# Runs the chosen parts, prints their table, and exits.
run_parts() {
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    chmod 711 "$work"
    [ "$(findmnt -no FSTYPE -T "$work" | tail -n 1)" = ext4 ] || { echo "$work is not on ext4: set TMPDIR" >&2; exit 1; }
    printf '| Work | Cairn | Comparison | Target (goal) |\n|---|---|---|---|\n' > "$work/table"
    failed=0
    for part in "${parts[@]}"; do
        printf '\n== %s (after %s s)\n' "$part" "$SECONDS" >&2
        mkdir "$work/$part"
        # In a condition, the subshell would ignore `set -e`.
        set +e
        (
            set -eE
            trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
            trap clean_up EXIT
            cd "$work/$part"
            export CAIRN_RUNTIME_DIR=$PWD/run
            "part_$part"
        )
        [ $? = 0 ] || { failed=1; echo "| $part | **failed** | | |" >> "$work/table"; }
        # A killed application may still be writing. The directory is removed again at the end.
        rm -rf "${work:?}/$part" 2> /dev/null
        set -e
        sync --file-system "$work"
    done
    echo >&2
    cat "$work/table"
    exit "$failed"
}
