"""Runs the workloads, each in a temporary directory of its own.

Each module `bench_*` holds a family of workloads. A workload yields results, and raises an exception if a check fails.
`dev_cluster` and `processes` start the programs. Cairn saves `writers`, `database`, `guest` and `ranks`.
`store`, `proxy`, `replicators` and `lag` serve the workload `bucket`. `line` is a slow network.
`page` renders the results.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import bench_bucket
import bench_footprint
import bench_kubernetes
import bench_large
import bench_line
import bench_nodes
import bench_postgres
import bench_saves
import bench_sync
import bench_torch
import machine
import page
from processes import UnsupportedError, output, workspace
from results import Result, Run
from settings import FULL, QUICK, Scale

Workload = Callable[[ExitStack, Scale], Iterator[Result]]
DEFAULT: dict[str, Workload] = {
    "save": bench_saves.save,
    "load": bench_saves.load,
    "delta": bench_saves.delta,
    "small": bench_saves.small,
    "claims": bench_saves.claims,
    "write": bench_sync.write,
    "postgres-sync": bench_postgres.sync,
    "postgres-cuts": bench_postgres.cuts,
    "bucket": bench_bucket.sqlite,
    "torch": bench_torch.checkpoints,
    "kubernetes": bench_kubernetes.postgres,
    "takeover": bench_sync.takeover,
    "nodes": bench_nodes.nodes,
    "scrape": bench_nodes.scrape,
}
ONLY_BY_NAME: dict[str, Workload] = {
    "large-postgres": bench_large.postgres,
    "large-takeover": bench_large.first_version,
    "large-directory": bench_large.directory,
    "large-file": bench_large.file,
    "line-slow": bench_line.slow,
    "line-traffic": bench_line.traffic,
    "line-restore": bench_line.restore,
    "footprint-state": bench_footprint.large_state,
    "footprint-share": bench_footprint.share,
    "footprint-pauses": bench_footprint.checkpoints,
}
WORKLOADS = DEFAULT | ONLY_BY_NAME


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tests/bench/run",
        description="Measure Cairn beside its peers, in TMPDIR. Exits with 1 if a workload fails.",
        epilog=f"Default workloads: {', '.join(DEFAULT)}. Only if named: {', '.join(ONLY_BY_NAME)}.",
        allow_abbrev=False,
    )
    parser.add_argument("programs", metavar="PROGRAMS", nargs="?", type=Path, help="directory of cairn and cairnd")
    parser.add_argument("workloads", metavar="WORKLOAD", nargs="*", help="run only these workloads")
    parser.add_argument("--quick", action="store_true", help="use tiny sizes, to test the workloads")
    parser.add_argument("--out", metavar="FILE", type=Path, help="store the results as JSON")
    parser.add_argument("--from", metavar="FILE", type=Path, dest="stored", help="read results instead of measuring")
    parser.add_argument("--write", action="store_true", help="update docs/benchmarks.md and docs/benchmarks.svg")
    args = parser.parse_intermixed_args()
    if args.stored and (args.programs or args.quick or args.out):
        parser.error("--from can be combined only with --write")
    if not args.stored and not args.programs:
        parser.error("pass PROGRAMS or --from")
    if unknown := [name for name in args.workloads if name not in WORKLOADS]:
        parser.error(f"unknown workload: {unknown[0]}; choose from {', '.join(WORKLOADS)}")
    if args.write and (args.quick or args.workloads):
        parser.error("--write needs the default workloads at full size")
    return args


def run_workload(name: str, run: Run) -> None:
    print(f"== {name}", flush=True)
    begun = time.monotonic()
    run.results[name] = []
    try:
        with workspace() as cleanup:
            # The writes of the previous workload must not slow this one.
            output(["sync", "--file-system", "."])
            for result in WORKLOADS[name](cleanup, QUICK if run.quick else FULL):
                run.results[name].append(result)
                print(*result.cells(), sep=" | ", flush=True)
        run.succeeded.append(name)
    except UnsupportedError as reason:
        del run.results[name]
        print(f"SKIPPED: {name}: {reason}", flush=True)
        return
    except Exception:
        traceback.print_exc()
    print(f"{'done' if name in run.succeeded else 'FAILED'} after {time.monotonic() - begun:.0f} s", flush=True)


def measure(args: argparse.Namespace) -> Run:
    with tempfile.TemporaryDirectory(prefix="bench-") as programs:
        if not args.quick and machine.file_system(programs) == "tmpfs":
            raise ValueError(f"{tempfile.gettempdir()} is in memory: set TMPDIR to a directory on a disk")
        # The build directory may be closed to the user postgres.
        os.chmod(programs, 0o755)
        for program in ("cairn", "cairnd"):
            os.chmod(shutil.copy(args.programs / program, programs), 0o755)
        os.environ["PATH"] = f"{programs}:{os.environ['PATH']}"
        run = Run(args.quick, machine.describe(programs), machine.versions())
        print(run.machine, ", ".join(run.versions), sep="\n")
        out = args.out or Path(os.devnull)
        run.save(out)
        for name in dict.fromkeys(args.workloads or DEFAULT):
            run_workload(name, run)
            run.save(out)
    return run


def main() -> int:
    args = parse_arguments()
    if args.write:
        # A page without markers must fail before the measurements.
        page.surroundings()
    if args.stored:
        run = Run.load(args.stored)
        print(*(" | ".join(result.cells()) for results in run.results.values() for result in results), sep="\n")
    else:
        run = measure(args)
    if failed := [name for name in run.results if name not in run.succeeded]:
        print(f"failed workloads: {', '.join(failed)}", file=sys.stderr)
    if args.write:
        page.write(run, list(DEFAULT))
    return 1 if failed else 0


if __name__ == "__main__":
    # A handler also keeps PostgreSQL from inheriting the ignored SIGINT of a background job.
    for stop_signal in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop_signal, lambda number, _: sys.exit(128 + number))
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.getsignal(signal.SIGTERM))
    try:
        sys.exit(main())
    except (OSError, ValueError) as error:
        sys.exit(f"error: {error}")
