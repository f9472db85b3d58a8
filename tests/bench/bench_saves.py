"""Saves, loads and claims. `cairn bench` starts the nodes and the peer, and interleaves their rounds."""

import json
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

from processes import output
from results import Result
from settings import Scale


def bench(arguments: str) -> Any:
    return json.loads(output(["cairn", "-o", "json", "bench", *arguments.split(), "--dir", "."]))


def samples(report: Any, key: str, factor: float = 1) -> list[float]:
    """Returns the minimum, the median and the maximum of the rounds."""
    if report[key] is None:
        raise RuntimeError(f"cairn bench has not measured {key}: install the peer")
    return [report[key + suffix] * factor for suffix in ("_min", "", "_max")]


def beside_rsync(scale: Scale, title: str, name: str, flags: str = "") -> Result:
    report = bench(f"{name} {flags} --size {scale.file_mib}MiB --runs {scale.slow_rounds}")
    size = f"{scale.file_mib} MiB" if scale.file_mib % 1024 else f"{scale.file_mib // 1024} GiB"
    seconds = samples(report, f"{name}_ms", 0.001)
    return Result(title.format(size), "s", seconds, "rsync", samples(report, "rsync_ms", 0.001))


def beside_etcd(scale: Scale, title: str, name: str, rate_key: str) -> Iterator[Result]:
    report = bench(f"{name} --runs {scale.rounds} --seconds {scale.round_seconds}")
    puts = samples(report, "etcd_puts_per_second")
    yield Result(f"{title}, {report['clients']} clients", "/s", samples(report, rate_key), "etcd", puts, "higher")
    put_ms = samples(report, "etcd_one_client_p50_ms")
    yield Result(f"{title}, 1 client", "ms", samples(report, "one_client_p50_ms"), "etcd", put_ms)


def save(_: ExitStack, scale: Scale) -> Iterator[Result]:
    yield beside_rsync(scale, "Save {} to two other nodes", "save")


def load(_: ExitStack, scale: Scale) -> Iterator[Result]:
    yield beside_rsync(scale, "Load {} from other nodes", "load")


def delta(_: ExitStack, scale: Scale) -> Iterator[Result]:
    yield beside_rsync(scale, "Save {} with 1 % changed, 1 Gbit/s", "delta", "--copy")


def small(_: ExitStack, scale: Scale) -> Iterator[Result]:
    return beside_etcd(scale, "Saves of 64 KiB", "small", "saves_per_second")


def claims(_: ExitStack, scale: Scale) -> Iterator[Result]:
    return beside_etcd(scale, "Claims", "meta", "claims_per_second")
