"""The sizes and durations of a full run and of a quick one."""

from dataclasses import dataclass

MIB = 1 << 20
# Longest wait for a command, or for a process to become ready or to stop.
TIMEOUT_SECONDS = 600


@dataclass(frozen=True)
class Scale:
    rounds: int = 5
    # Rounds of the workloads whose rounds are long, or need a new state.
    slow_rounds: int = 3
    round_seconds: int = 2
    file_mib: int = 1024
    # One unit takes 15 MiB.
    pgbench_scale: int = 8
    pgbench_seconds: int = 8
    sqlite_mib: int = 64
    # Litestream uploads its first whole copy again within 30 s.
    # The weekly scrub begins a minute after the start.
    bucket_warmup_seconds: int = 70
    # At most 240, because Litestream deletes single versions after five minutes.
    bucket_seconds: int = 60
    # Uploads of each tool from which the lag is computed. Each takes two restores.
    lag_samples: int = 10
    rank_mib: int = 128
    # Length of a round of pgbench in a pod, in intervals of 10 s between saves.
    volume_saves: int = 6
    cluster_sizes: tuple[int, ...] = (10, 30, 100)
    # A multiple of the applications' interval of 10 s.
    cluster_seconds: int = 20
    names: int = 100_000
    applications: int = 50
    large_mib: int = 5120
    large_files: int = 10_000
    large_pgbench_scale: int = 137
    large_seconds: int = 600
    footprint_disk_mib: int = 5120
    share_disk_mib: int = 1100
    shares_percent: tuple[int, ...] = (28, 35, 40, 45)
    checkpoint_mib: int = 512
    # A checkpoint follows about every 11 s.
    checkpoint_seconds: int = 45
    line_mib: int = 20
    line_megabits: tuple[float, ...] = (2, 0.5)
    grown_mib: int = 100
    restored_files: int = 20_000


FULL = Scale()
QUICK = Scale(
    rounds=1,
    slow_rounds=1,
    round_seconds=1,
    file_mib=16,
    pgbench_scale=1,
    pgbench_seconds=4,
    sqlite_mib=2,
    bucket_warmup_seconds=1,
    bucket_seconds=5,
    lag_samples=2,
    rank_mib=8,
    volume_saves=1,
    cluster_sizes=(4,),
    cluster_seconds=5,
    names=200,
    applications=2,
    large_mib=32,
    large_files=100,
    large_pgbench_scale=1,
    large_seconds=20,
    footprint_disk_mib=256,
    share_disk_mib=256,
    shares_percent=(2,),
    checkpoint_mib=2,
    checkpoint_seconds=3,
    line_mib=1,
    line_megabits=(8,),
    grown_mib=20,
    restored_files=200,
)
