"""Each recipe resumes on another node with the losses of a run that was never interrupted."""

import signal
import sys
import tempfile

import pytest

from cluster import PACKAGE, code_blocks, environment, kill, output_of, read_until, started, wait_until
from ranks import EXAMPLES, after, job, losses, run

pytest.importorskip("torch")

#: More steps than any test waits for.
ENDLESS = 10**9


def alone(node, *arguments):
    line = [sys.executable, *arguments]
    with tempfile.TemporaryDirectory() as scratch, started(line, environment(node), cwd=scratch) as process:
        return losses(output_of(process))


def test_sharded_job_survives_the_loss_of_a_machine(own_nodes):
    n1, n2, n3 = own_nodes
    script = [EXAMPLES / "train_distributed.py", "--every=3"]
    with job([n1, n2], *script, f"--steps={ENDLESS}") as ranks:
        before = losses(read_until(ranks[0], "saved step 6"))
        n1.kill()
        for rank in ranks:
            kill(rank)

    # The job resumes on two ranks, then on three, and then on one.
    resumed = {}
    # A claim follows any commit that the killed job has left in flight.
    n3.client.claim("train/sharded")
    first = done = int(n3.client.history("train/sharded")[-1].labels["step"])
    for nodes in ([n3, n2], [n2, n3, n3], [n3]):
        outputs = run(nodes, *script, f"--steps={done + 4}")
        assert outputs[0].startswith(f"resumed after step {done}\n")
        assert len(set(outputs)) == 1
        resumed.update(losses(outputs[0]))
        done += 4

    expected = losses(run([n2, n3], *script, f"--steps={done}", "--name=undisturbed")[0])
    assert before.items() <= expected.items()
    assert resumed == after(first, expected)


@pytest.mark.parametrize(
    ("package", "script", "half", "whole"),
    [
        ("transformers", "train_huggingface.py", ["--every=2", "--steps=4"], ["--every=2", "--steps=8"]),
        ("lightning", "train_lightning.py", ["--epochs=2"], ["--epochs=4"]),
    ],
)
def test_framework_resumes_on_another_node(nodes, name, package, script, half, whole):
    pytest.importorskip(package)
    first = alone(nodes[0], EXAMPLES / script, f"--name={name}", *half)
    second = alone(nodes[1], EXAMPLES / script, f"--name={name}", *whole)
    assert (list(first), list(second)) == ([1, 2, 3, 4], [5, 6, 7, 8])
    assert {**first, **second} == alone(nodes[2], EXAMPLES / script, f"--name={name}/undisturbed", *whole)
    assert nodes[2].client.show(name).labels["step"] == "8"


def test_plain_script_survives_the_loss_of_a_machine_under_the_agent(own_nodes, tmp_path):
    n1, n2, _ = own_nodes
    script = [sys.executable, EXAMPLES / "train.py"]

    def agent(node):
        (tmp_path / node.name).mkdir()
        options = ["--state=state.pt", "--standby", "--every=200ms", "--replicas=1"]
        line = ["cairn", "run", "plain", *options, "--", *script, f"--steps={ENDLESS}"]
        return started(line, environment(node), cwd=tmp_path / node.name)

    with agent(n1) as first:
        read_until(first, "step 101 ")
        wait_until(lambda: n2.client.show("plain").head)
        n1.kill()
        kill(first)
    with agent(n2) as second:
        output = read_until(second, "step")
        second.send_signal(signal.SIGTERM)
        resumed = losses(output + output_of(second))

    assert min(resumed) > 100
    with started([*script, f"--steps={max(resumed)}"], environment(n2), cwd=tmp_path) as undisturbed:
        assert resumed == after(min(resumed) - 1, losses(output_of(undisturbed)))


def test_torch_code_of_the_manual_saves_and_resumes(nodes, client):
    code = "".join(
        block for block in code_blocks(PACKAGE.parents[1] / "docs/training.md") if "cairnstore.torch" in block
    )
    run(nodes[:2], "-c", code)
    head = client.show("train/llm").head
    assert run(nodes[2:], "-c", code) == ["resuming after step 30\n"]
    assert client.show("train/llm").head > head
