# Writes the rows of the table that a benchmark prints.

# `row CELLS` adds a row. CELLS is a jq program with four outputs, whose input, also named `$in`, is the standard input.
row() {
    jq -er '
        def r: if . == null then "–" elif . >= 100 then round elif . >= 10 then . * 10 | round / 10 else . * 100 | round / 100 end;
        def over($other): if $other > 0 then . / $other else null end | r;
        def mib: tonumber * 1048576;
        def size: if . >= (1024 | mib) then "\(. / (1024 | mib) | r) GiB" else "\(. / (1 | mib) | r) MiB" end;
        def memory_bound: (128 | mib) + . / 1000 | size;
        def median: sort | (.[(length - 1) / 2 | floor] + .[length / 2 | floor]) / 2;
        def spread: "\(median | r) s (\(min | r)–\(max | r))";
        def versions: "\(.versions) versions in \(.seconds | round) s, at most \(.gap.longest | r) s apart; \(.failed) failed saves";
        . as $in | ['"$1"'] | "| \(join(" | ")) |"' | tee -a "$work/table" >&2
}

# `pause_row FROM TO AGENTS [TARGET]`, where AGENTS is a pattern.
pause_row() {
    "${python[@]}" saves "$1" "$2" $3.log | target=${4:-} row '
        "… pause: median; longest", "\(.pause_ms.median | r) ms; \(.pause_ms.longest | r) ms", "", env.target'
}

# `memory_row MIB`, where MIB is the size of the states.
memory_row() {
    for pid in $(node_pids); do awk '$1 == "VmHWM:" { print $2 }' "/proc/$pid/status"; done | jq -s 'max * 1024' |
        mib=$1 row '"… peak memory of a node", size, "", "≤ \(env.mib | mib | memory_bound)"'
}
