"""`cairnstore.torch`, in this process and over two ranks."""

import threading

import pytest

from cairnstore import Client
from cluster import fails, output_of
from ranks import job, run

torch = pytest.importorskip("torch")

import torch.distributed.checkpoint as dcp  # noqa: E402

from cairnstore.torch import Checkpoint  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:torch.distributed is disabled")

#: The start of a job of two ranks, in which each has saved a tensor of its own as version 2.
TWO_RANKS = """
import os, sys, torch, torch.distributed as dist, cairnstore
from cairnstore.torch import Checkpoint

dist.init_process_group("gloo")
rank = dist.get_rank()
state = {f"rank{rank}": torch.ones(4)}
checkpoint = Checkpoint(sys.argv[1], replicas=1)
checkpoint.claim()
checkpoint.save(state)
state[f"rank{rank}"] += 1

def outcome(call):
    try:
        print(call())
    except cairnstore.Error as error:
        print(error.code, bool(error.hint))
"""


@pytest.fixture
def checkpoint(client, name):
    checkpoint = Checkpoint(name, client=client)
    assert not checkpoint.claim()
    return checkpoint


def loaded(checkpoint, key="weights", **which):
    state = {key: torch.zeros(4)}
    checkpoint.load(state, **which)
    return state[key].unique().item()


def weights(value):
    return {"weights": torch.full((4,), float(value))}


def test_tensors_and_objects_come_back_through_the_functions_of_torch(checkpoint, client, name):
    large = torch.arange(1_000_000.0)
    tensors = {
        "view": large[5:9],
        "transposed": torch.arange(6).reshape(2, 3).t(),
        "bfloat16": torch.ones(3, dtype=torch.bfloat16),
        "scalar": torch.tensor(True),
        "empty": torch.empty(0, 2),
    }
    dcp.save({**tensors, "step": 7}, storage_writer=checkpoint.writer())
    state = {"step": 0, **{key: torch.zeros_like(tensor) for key, tensor in tensors.items()}}
    dcp.load(state, storage_reader=checkpoint.reader())
    assert state.pop("step") == 7
    torch.testing.assert_close(state, tensors, rtol=0, atol=0)
    assert sum(part.size for part in client.ls(f"{name}/")) < large.nbytes / 10


def test_older_checkpoint_loads_by_version_or_label(checkpoint):
    version = checkpoint.save(weights(1), labels={"step": 1})
    dcp.async_save(weights(2), storage_writer=checkpoint.writer(labels={"step": 2})).result()
    assert loaded(checkpoint) == 2
    assert loaded(checkpoint, version=version) == loaded(checkpoint, labels={"step": 1}) == 1


def test_save_is_refused_while_the_previous_asynchronous_one_runs(nodes, name):
    may_save = threading.Event()

    class Held(Client):
        def create(self, name, **options):
            may_save.wait()
            return super().create(name, **options)

    checkpoint = Checkpoint(name, client=Held(nodes[0].endpoint))
    may_save.set()
    checkpoint.claim()
    checkpoint.save(weights(1))
    may_save.clear()
    state = weights(2)
    try:
        saving = checkpoint.async_save(state)
        state["weights"] += 1
        for save in (checkpoint.save, checkpoint.async_save):
            with fails("conflict", "still running"):
                save(state)
        assert loaded(checkpoint) == 1
    finally:
        may_save.set()
    assert (saving.result(), loaded(checkpoint)) == (3, 2)


def test_failed_asynchronous_save_reports_its_error_and_blocks_no_other(checkpoint):
    checkpoint.save(weights(1))
    with fails("invalid"):
        checkpoint.async_save(weights(2), labels={"a=b": "c"}).result()
    assert loaded(checkpoint) == 1
    checkpoint.save(weights(3))
    assert loaded(checkpoint) == 3


def test_missing_part_fails_the_load_before_the_state_changes(checkpoint, client, name):
    older = checkpoint.save(weights(1))
    checkpoint.save(weights(2))
    client.rm(client.ls(f"{name}/")[-1].name)
    state = weights(0)
    with fails("corrupt", "lacks its part"):
        checkpoint.load(state)
    assert not state["weights"].any()
    assert loaded(checkpoint, version=older) == 1


def test_two_ranks_save_in_the_background_while_they_train(nodes, client, name):
    code = """
saving = checkpoint.async_save(state)
dist.all_reduce(state[f"rank{rank}"])
outcome(saving.result)
dist.destroy_process_group()
"""
    assert run(nodes[:2], "-c", TWO_RANKS + code, name) == ["3\n", "3\n"]
    assert [loaded(Checkpoint(name, client=client), key) for key in ("rank0", "rank1")] == [2, 2]


def test_every_rank_gets_the_error_of_one(nodes, client, name):
    code = """
path = os.environ["PATH"]
if rank == 1:
    os.environ["PATH"] = ""
outcome(lambda: checkpoint.save(state))
os.environ["PATH"] = path
if rank == 1:
    cairnstore.claim(sys.argv[1])
dist.barrier()
outcome(lambda: checkpoint.save(state))
dist.destroy_process_group()
"""
    assert run(nodes[:2], "-c", TWO_RANKS + code, name) == ["no_program True\nconflict True\n"] * 2
    assert loaded(Checkpoint(name, client=client), "rank1") == 1


def test_rank_that_dies_between_its_part_and_the_commit_fails_the_save(nodes, client, name):
    code = """
if rank == 1:
    write = cairnstore.torch.Writer.write_data
    cairnstore.torch.Writer.write_data = lambda *arguments: (write(*arguments), os.kill(os.getpid(), 9))
outcome(lambda: checkpoint.save(state))
"""
    with job(nodes[:2], "-c", TWO_RANKS + code, name) as (survivor, _):
        assert output_of(survivor) == "unavailable True\n"
    assert len(client.ls(f"{name}/")) == 4
    assert loaded(Checkpoint(name, client=client), "rank1") == 1
