"""pandas, Lightning and torch use `cairn://` without importing this package, and resume through other nodes."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable

import pytest

from cluster import PACKAGE, Node
from ranks import run

Python = Callable[[list[Node], str], list[str]]

PANDAS = """
import contextlib, pandas

frame = pandas.DataFrame({"day": [6, 7, 7], "orders": [1, 2, 3]})
frame.to_csv(f"{url}/all orders.csv.gz", index=False)

class Unprintable:
    def __str__(self):
        raise KeyError

with contextlib.suppress(KeyError):
    frame.assign(day=[6, 7, Unprintable()]).to_csv(f"{url}/all orders.csv.gz", index=False)
assert pandas.read_csv(f"{url}/all orders.csv.gz").equals(frame)
frame.to_parquet(f"{url}/orders.parquet")
assert pandas.read_parquet(f"{url}/orders.parquet").equals(frame)
frame.to_parquet(f"{url}/days", partition_cols=["day"])
print(pandas.read_parquet(f"{url}/days", filters=[("day", "=", 7)]).orders.sum())
"""

LIGHTNING = """
import fsspec, lightning
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.demos.boring_classes import BoringModel

class Model(BoringModel):
    def on_train_epoch_start(self):
        print("epoch", self.current_epoch)
        self.log("loss", 1.0)

fs = fsspec.filesystem("cairn")
lightning.Trainer(
    default_root_dir=url,
    callbacks=[ModelCheckpoint(f"{url}/saved", save_last=True)],
    max_epochs=3 if fs.exists(url) else 2,
    limit_train_batches=2,
    enable_progress_bar=False,
    enable_model_summary=False,
).fit(Model(), ckpt_path="last")
print(*(path.rpartition("/")[2] for path in fs.find(f"{url}/saved")))
"""

TORCH = """
import torch, torch.distributed as dist, torch.distributed.checkpoint as dcp

dist.init_process_group("gloo")
state = {"a": torch.ones(4), "b": torch.ones(4)}
if dist.get_world_size() == 1:
    dcp.load(state, checkpoint_id=url)
dcp.save({key: value + 1 for key, value in state.items()}, checkpoint_id=url)
dcp.load(state, checkpoint_id=url)
print(int(sum(state.values()).sum()))
dist.destroy_process_group()
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A directory with the installed package, in which fsspec finds its entry point."""
    target = str(tmp_path_factory.mktemp("site"))
    subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--target", target, PACKAGE], check=True)
    return target


@pytest.fixture
def python(site: str, name: str) -> Python:
    return lambda nodes, code: run(nodes, "-c", f"import sys; sys.path.append({site!r}); url = 'cairn://{name}'{code}")


def test_pandas_reads_its_files_and_partitions(python: Python, nodes: list[Node]) -> None:
    pytest.importorskip("pandas")
    pytest.importorskip("pyarrow")
    assert python(nodes[:1], PANDAS) == ["5\n"]


def test_lightning_resumes_and_replaces_its_checkpoints(python: Python, nodes: list[Node]) -> None:
    pytest.importorskip("lightning")
    assert python(nodes[:1], LIGHTNING) == ["epoch 0\nepoch 1\nepoch=1-step=4.ckpt last.ckpt\n"]
    assert python(nodes[2:], LIGHTNING) == ["epoch 2\nepoch=2-step=6.ckpt last.ckpt\n"]


def test_torch_loads_and_overwrites_the_checkpoint_of_two_ranks(python: Python, nodes: list[Node]) -> None:
    pytest.importorskip("torch")
    assert python(nodes[:2], TORCH) == ["16\n", "16\n"]
    assert python(nodes[2:], TORCH) == ["24\n"]
