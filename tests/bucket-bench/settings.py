"""Sizes, and durations in seconds. The environment variable of the same name overrides each."""

import os


def setting(name: str, default: int) -> int:
    return int(os.environ.get(name) or default)


SQLITE_MIB = setting("SQLITE_MIB", 64)
POSTGRES_MIB = setting("POSTGRES_MIB", 64)
# The two files of the part `memory`.
SMALL_MIB = setting("SMALL_MIB", 512)
LARGE_MIB = setting("LARGE_MIB", 5120)
# Transactions a second.
TPS = setting("TPS", 20)
# Time between the first whole upload and the measurement. Litestream's compactions upload that whole copy again at the
# next multiples of 30 s, 5 min and 1 h on the clock. The default excludes the first of them, and 330 also the second.
WARMUP = setting("WARMUP", 45)
DURATION = setting("DURATION", 120)
# Interval between uploads in the parts `slow` and `postgres`.
SLOW_INTERVAL = setting("SLOW_INTERVAL", 10)
# Number of each tool's uploads from which the lag is computed. Each takes up to two restores. 0 omits the lag.
LAG_SAMPLES = setting("LAG_SAMPLES", 20)
# Longest wait for a process to become ready or to stop.
TIMEOUT = setting("TIMEOUT", 600)
