"""`cairnstore.torch` over two ranks. The tests share one job, because torch takes seconds to import."""

import json
import textwrap

import pytest

from cluster import fails
from ranks import job

torch = pytest.importorskip("torch")

from cairnstore.torch import Checkpoint  # noqa: E402

#: Runs each line of its input as code, and prints the results of `outcome` and the warnings.
RANK = """
import datetime, json, logging, os, sys, time, torch, cairnstore
import torch.distributed as dist, torch.distributed.checkpoint as dcp
from torch.distributed._tensor import DTensor, Shard, init_device_mesh
from cairnstore.torch import Checkpoint

dist.init_process_group("gloo", timeout=datetime.timedelta(seconds=120))
rank = dist.get_rank()
cairnstore._torch_ranks._CHECK_SECONDS_MIN = 1
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: results.append(record.getMessage())
logging.getLogger("cairnstore").addHandler(handler)

def outcome(call):
    try:
        results.append(call())
    except (cairnstore.Error, dcp.CheckpointException) as error:
        results.append(str(error))

def claimed(**options):
    checkpoint = Checkpoint(name, replicas=1, **options)
    checkpoint.claim()
    return checkpoint

def sharded(value):
    return {"weights": DTensor.from_local(torch.full((2,), value), init_device_mesh("cpu", (2,)), [Shard(0)])}

def loaded(checkpoint):
    state = sharded(0)
    checkpoint.load(state)
    return state["weights"].full_tensor().tolist()

for line in sys.stdin:
    name, code = json.loads(line)
    results = []
    exec(code)
    print("results", json.dumps(results))
"""


@pytest.fixture(scope="module")
def pair(nodes):
    with job(nodes[:2], "-c", RANK) as ranks:
        yield ranks


def run_on(ranks, name, code):
    """Returns the results of each rank, or `None` for one that has ended."""
    for rank in ranks:
        print(json.dumps([name, textwrap.dedent(code)]), file=rank.stdin, flush=True)
    lines = [next((line for line in rank.stdout if line.startswith("results")), None) for rank in ranks]
    return [line and json.loads(line.removeprefix("results")) for line in lines]


def test_ranks_save_in_the_background_while_they_train(pair, name):
    code = """
        checkpoint = claimed()
        state = sharded(1)
        saving = checkpoint.async_save(state)
        dist.all_reduce(state["weights"].to_local())
        results += [saving.result(), loaded(checkpoint)]
    """
    assert run_on(pair, name, code) == [[2, [1] * 4]] * 2


def test_every_rank_gets_the_error_of_one(pair, name):
    code = """
        checkpoint = claimed()
        checkpoint.save(sharded(1))
        broken = claimed(client=cairnstore.Client(program="absent" if rank == 1 else "cairn"))
        outcome(lambda: broken.save(sharded(2)))
        outcome(lambda: loaded(broken))
        outcome(lambda: checkpoint.save(sharded(3)))
        results.append(loaded(checkpoint))
    """
    for save, load, fenced, weights in run_on(pair, name, code):
        assert "[no_program]" in save
        assert "[no_program]" in load
        assert "[conflict]" in fenced
        assert weights == [1] * 4


@pytest.mark.parametrize(
    ("option", "since"),
    [("use_collectives=False", "2.9"), ("no_dist=True", "2.7"), ("process_group=dist.new_subgroups(1)[0]", "2.8")],
)
@pytest.mark.parametrize("state", ["sharded(1)", "{f'stage{rank}': 1}"])
def test_option_that_splits_the_ranks_commits_nothing(pair, client, name, option, since, state):
    if torch.__version__ < since:
        pytest.skip(f"the option needs torch {since}")
    code = f"""
        checkpoint = claimed()
        checkpoint.save({state})
        outcome(lambda: dcp.save({state}, storage_writer=checkpoint.writer(), {option}))
    """
    (first,), (second,) = run_on(pair, name, code)
    if torch.__version__ < "2.9" and "sharded" in state:
        # Torch refuses such a plan itself, before the writer receives it.
        assert "Failed to validate global plan" in first
    else:
        assert "[invalid]" in first
        assert ("without collectives" if "collectives" in option else "leaves out rank 0") in second
    assert client.show(name).head == 2


def test_subgroup_with_rank_0_saves_a_whole_state_with_a_warning(pair, name):
    code = """
        checkpoint = claimed()
        writer = checkpoint.writer()
        group = dist.new_group([0])
        if rank == 0:
            dcp.save({"weights": torch.ones(4)}, storage_writer=writer, process_group=group)
        results.append(loaded(checkpoint))
    """
    (warning, first), (second,) = run_on(pair, name, code)
    assert "spans 1 of the checkpoint's 2 ranks" in warning
    assert first == second == [1] * 4


@pytest.mark.skipif(torch.__version__ < "2.8", reason="torch caches no plans")
def test_cached_plans_save_the_current_values(pair, name):
    code = """
        checkpoint = claimed()
        for value in range(3):
            planner = dcp.DefaultSavePlanner(enable_plan_caching=True)
            dcp.save(sharded(value), storage_writer=checkpoint.writer(), planner=planner)
        results.append(loaded(checkpoint))
    """
    assert run_on(pair, name, code) == [[[2] * 4]] * 2


def test_values_that_differ_between_ranks_are_reported_once(pair, name):
    code = """
        checkpoint = claimed()
        state = {"same": torch.ones(99_999)[1:], "step": 1, "position": rank, "order": torch.arange(4).roll(rank)}
        state["large"] = torch.ones(99_999)
        state["large"][5] = rank
        checkpoint.save(state)
        checkpoint.save(state)
    """
    (warning,), () = run_on(pair, name, code)
    assert "only one rank's value of large, order, position, although" in warning


def test_each_rank_gets_its_own_values_back(pair, client, name):
    code = """
        checkpoint = claimed(per_rank=["seen", "seed"])
        checkpoint.async_save({"seen": {rank: [7] * rank}, "seed": torch.tensor(rank)}).result()
        seen, seed = {}, torch.tensor(9)
        checkpoint.load({"seen": seen, "seed": seed})
        results += [list(seen.items()), seed.item()]
    """
    assert run_on(pair, name, code) == [[[[0, []]], 0], [[[1, [7]]], 1]]
    with fails("invalid", "saved for each of 2 ranks, but this job has 1"):
        Checkpoint(name, client=client).load({"seen": {}})


def test_ranks_turn_to_the_newer_checkpoint_together(pair, name):
    code = """
        checkpoint = claimed(keep=1)
        checkpoint.save(sharded(1))
        reader = checkpoint.reader()
        checkpoint.save(sharded(2))
        # Rank 1 reads nothing, and so does not notice the removal itself.
        state = {"weights": torch.zeros(4)} if rank == 0 else {}
        dcp.load(state, storage_reader=reader)
        results += [reader.version, *(tensor.tolist() for tensor in state.values())]
    """
    assert run_on(pair, name, code) == [[3, [2] * 4], [3]]


@pytest.mark.parametrize("caller", [0, 1])
def test_save_on_one_rank_only_names_the_absent_rank(pair, client, name, caller):
    code = f"""
        dist.barrier()
        group = dist.new_group(timeout=datetime.timedelta(seconds=3))
        if rank == {caller}:
            outcome(lambda: Checkpoint(name, process_group=group).save({{"step": 1}}))
    """
    (error,) = run_on(pair, name, code)[caller]
    assert f"rank {1 - caller} has not made this call" in error
    assert "make the same calls on every rank" in error
    assert not client.ls(name)


@pytest.mark.parametrize(("caller", "training"), [(0, "dist.barrier(group)"), (1, "loss.backward()")])
def test_save_on_one_rank_only_fails_once_the_other_waits_in_its_training(pair, name, caller, training):
    code = f"""
        group = dist.new_group(timeout=datetime.timedelta(seconds=120))
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1), process_group=group)
        loss = model(torch.ones(1))
        if rank == {caller}:
            outcome(lambda: Checkpoint(name, client=cairnstore.Client(timeout=4), process_group=group).save({{}}))
        else:
            try:
                {training}
            except RuntimeError:
                results.append("released")
    """
    results = run_on(pair, name, code)
    assert f"rank {1 - caller} has not made this call, and waits for other ranks at <string>:9" in results[caller][-1]
    assert results[1 - caller] == ["released"]


def test_rank_may_arrive_after_the_time_out_of_the_client(pair, name, tmp_path):
    code = f"""
        checkpoint = claimed(client=cairnstore.Client(timeout=8))
        warnings = logging.FileHandler("{tmp_path}/warned", delay=True)
        logging.getLogger("cairnstore").addHandler(warnings)
        while rank == 1 and not os.path.exists("{tmp_path}/warned"):
            time.sleep(10)
        outcome(lambda: checkpoint.save({{"step": 1}}))
        logging.getLogger("cairnstore").removeHandler(warnings)
    """
    (warning, first), (second,) = run_on(pair, name, code)
    assert "waiting for the other ranks to save" in warning
    assert first == second == 2


def test_ranks_that_make_different_calls_are_refused(pair, name):
    for (error,) in run_on(pair, name, 'outcome(lambda: getattr(claimed(), ["save", "load"][rank])({"step": 1}))'):
        assert "ranks 0 and 1 made different calls" in error


@pytest.mark.parametrize(("member", "since"), [(0, "2.5"), (1, "2.8")], ids=["with rank 0", "without rank 0"])
def test_subgroup_saves_only_whole_tensors_or_names_the_torch_that_it_needs(pair, name, member, since):
    code = f"""
        checkpoint = Checkpoint(name, process_group=dist.new_group([{member}]))
        half = sharded(1)
        outcome(checkpoint.claim)
        if results == [False]:
            checkpoint.save(dict(step=1))
            checkpoint.async_save(dict(step=2)).result()
            outcome(lambda: checkpoint.save(half))
            state = dict(step=0)
            checkpoint.load(state)
            results.append(state)
    """
    results = run_on(pair, name, code)
    assert f"rank {1 - member} is not in the checkpoint's process group" in results[1 - member][0]
    if torch.__version__ < since:
        assert f"needs torch {since} or later" in results[member][0]
    else:
        resumes, half, state = results[member]
        assert "every rank that holds a shard" in half
        assert (resumes, state) == (False, {"step": 2})


def test_rank_that_dies_between_its_part_and_the_commit_fails_the_save(nodes, client, name):
    code = """
        checkpoint = claimed()
        checkpoint.save(sharded(1))
        if rank == 1:
            write = cairnstore.torch.Writer.write_data
            cairnstore.torch.Writer.write_data = lambda *arguments: (write(*arguments), os.kill(os.getpid(), 9))
        outcome(lambda: checkpoint.save(sharded(2)))
    """
    with job(nodes[:2], "-c", RANK) as ranks:
        (error,), _ = run_on(ranks, name, code)
    assert "[unavailable]" in error
    assert len(client.ls(f"{name}/")) == 4
    assert client.show(name).head == 2
