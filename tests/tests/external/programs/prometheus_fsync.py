# Prometheus writes a sample to its log before it replies, but has no setting to fsync it. This server starts the
# command after `--`, and fsyncs the newest file of the log on request.
import glob
import subprocess
import sys


def recover():
    subprocess.Popen(sys.argv[sys.argv.index("--") + 1 :])
    return 0


def add(number):
    sync(max(glob.glob("wal/0*")))


