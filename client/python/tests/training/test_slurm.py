"""The job script under a real Slurm of one machine, on loopback. It needs root, and takes about a minute."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from cluster import environment, started, wait_until
from ranks import EXAMPLES, free_port

pytest.importorskip("torch")
if os.geteuid() != 0 or not all(map(shutil.which, ["munged", "slurmctld", "slurmd", "sbatch"])):
    pytest.skip("needs root, Slurm and MUNGE", allow_module_level=True)

CONFIGURATION = """
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort={controller_port}
SlurmdPort={node_port}
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
SlurmUser=root
AuthInfo=socket={dir}/munge.socket,cred_expire=5
StateSaveLocation={dir}
SlurmdSpoolDir={dir}
SlurmctldPidFile={dir}/slurmctld.pid
SlurmdPidFile={dir}/slurmd.pid
ProctrackType=proctrack/linuxproc
MpiDefault=none
MailProg=/bin/true
NodeName=localhost NodeAddr=127.0.0.1
PartitionName=all Nodes=ALL Default=YES
"""


@pytest.fixture
def slurm(nodes, tmp_path):
    """Returns a function that runs a command of Slurm."""
    configuration = tmp_path / "slurm.conf"
    configuration.write_text(CONFIGURATION.format(dir=tmp_path, controller_port=free_port(), node_port=free_port()))
    (tmp_path / "munge.key").write_bytes(os.urandom(128))
    env = environment(nodes[0], SLURM_CONF=configuration)
    files = [f"--{kind}-file={tmp_path}/munge.{kind}" for kind in ("key", "pid", "seed")]

    def command(*line):
        return subprocess.run(line, env=env, cwd=tmp_path, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()

    with ExitStack() as daemons:
        daemons.enter_context(started(["munged", "-F", "--force", f"--socket={tmp_path}/munge.socket", *files], env))
        wait_until((tmp_path / "munge.socket").exists)
        daemons.enter_context(started(["slurmctld", "-D"], env))
        daemons.enter_context(started(["slurmd", "-D", "-N", "localhost"], env))
        wait_until(lambda: command("sinfo", "--noheader", "--format=%T") == "idle")
        yield command
        command("scancel", "--me")
        wait_until(lambda: not command("squeue", "--noheader"))


def test_job_requeues_before_its_time_limit_and_loses_no_step(slurm, client, tmp_path):
    log = tmp_path / "log"
    training = [sys.executable, EXAMPLES / "train.py", f"--steps={10**9}", f"--every={10**9}"]
    job = slurm("sbatch", "--parsable", f"--output={log}", EXAMPLES / "job.sbatch", *training)

    def steps():
        return [int(step) for step in re.findall(r"step (\d+) loss", log.read_text())] if log.exists() else []

    wait_until(steps)
    slurm("scontrol", "update", f"JobId={job}", "TimeLimit=2")
    wait_until(lambda: "Restarts=1" in slurm("scontrol", "show", "job", job))
    slurm("scontrol", "update", f"JobId={job}", "TimeLimit=240")
    done = steps()[-1]
    wait_until(lambda: steps()[-1] != done)
    slurm("scancel", job)
    wait_until(lambda: not slurm("squeue", "--noheader"))

    printed = steps()
    assert printed == list(range(1, len(printed) + 1))
    segment = client.show("slurm/train")
    assert (segment.head, segment.owner) == (2, None)
