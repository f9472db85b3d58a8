"""The protocol of a checkpoint in parts, with real nodes and without torch."""

import subprocess
from dataclasses import replace

import pytest

import cairnstore
from cairnstore.sharded import ShardedCheckpoint
from cluster import fails, get, kill, put, python, read_until

OLD = ["old 0", "old 1"]


class Job:
    """A job with one rank on each of these nodes."""

    def __init__(self, name, nodes, **options):
        self.ranks = [ShardedCheckpoint(name, client=node.client, replicas=1, **options) for node in nodes]
        self.coordinator = self.ranks[0]
        self.resumes = self.coordinator.claim()

    def write(self, text):
        attempt = self.coordinator.begin()
        for rank, checkpoint in enumerate(self.ranks):
            with checkpoint.create_part(attempt, rank) as part:
                part.write(f"{text} {rank}".encode())
        return attempt

    def commit(self, attempt, **options):
        self.coordinator.commit(attempt, len(self.ranks), b"meta\ndata", **options)

    def save(self, text, **options):
        attempt = self.write(text)
        self.commit(attempt, **options)
        return attempt


def read(node, name, **which):
    checkpoint = ShardedCheckpoint(name, client=node.client)
    manifest = checkpoint.manifest(**which)
    assert manifest.metadata == b"meta\ndata"
    parts = []
    for rank in range(len(manifest.parts)):
        with checkpoint.open_part(manifest, rank) as part:
            parts.append(part.read().decode())
    return parts


def stored(node, name):
    """Returns the attempts that have parts."""
    return {found.name.split("/")[-2] for found in node.client.ls(f"{name}/")}


def names(*attempts):
    return {str(attempt) for attempt in attempts}


def roll_back(node, name, version):
    subprocess.run(["cairn", "rollback", name, f"--version={version}", f"--endpoint={node.endpoint}"], check=True)


def test_job_resumes_on_other_nodes_with_another_number_of_ranks(nodes, name):
    first = Job(name, nodes[:2])
    assert not first.resumes
    first.save("old", labels={"step": 1})
    second = Job(name, nodes[::-1])
    assert second.resumes
    assert read(nodes[2], name) == ["old 0", "old 1"]
    second.save("new", labels={"step": 2})
    assert read(nodes[0], name) == ["new 0", "new 1", "new 2"]
    assert read(nodes[0], name, labels={"step": 1}) == ["old 0", "old 1"]
    with fails("not_found", "no checkpoint with"):
        read(nodes[0], name, labels={"step": 3})


def test_parts_without_a_commit_are_no_checkpoint(nodes, name):
    Job(name, nodes[:2]).write("uncommitted")
    with fails("not_found", "has no checkpoint"):
        read(nodes[0], name)
    assert not Job(name, nodes[2:]).resumes
    assert stored(nodes[0], name) == set()


def test_save_needs_a_claim(client, name):
    with fails("invalid", "was not claimed"):
        ShardedCheckpoint(name, client=client).begin()


def test_parts_must_leave_their_machine_before_the_commit(name):
    with fails("invalid", 'ack="local"'):
        ShardedCheckpoint(name, ack="local")


def test_reader_of_a_collected_checkpoint_may_try_again(nodes, name):
    job = Job(name, nodes[:1], keep=1)
    job.save("old")
    reader = ShardedCheckpoint(name, client=nodes[2].client)
    manifest = reader.manifest()
    job.save("new")
    with fails("unavailable", "was removed while it was loaded"):
        reader.open_part(manifest, 0)


@pytest.mark.parametrize("call", ["open", "ls"])
def test_reader_that_races_with_retention_gets_the_newer_checkpoint(nodes, name, call, monkeypatch):
    job = Job(name, nodes[:1], keep=1)
    job.save("old")
    original = getattr(cairnstore.Client, call)

    def overtaken(*arguments, **options):
        monkeypatch.undo()
        job.save("new")
        return original(*arguments, **options)

    monkeypatch.setattr(cairnstore.Client, call, overtaken)
    assert read(nodes[2], name) == ["new 0"]


def test_each_part_names_that_of_the_previous_checkpoint_as_its_base(nodes, name, monkeypatch):
    bases = []
    create = cairnstore.Client.create

    def recorded(client, part, **options):
        if part != name:
            bases.append(options["base"])
        return create(client, part, **options)

    monkeypatch.setattr(cairnstore.Client, "create", recorded)
    job = Job(name, nodes[:1])
    first = job.save("first")
    second = job.save("second")
    Job(name, nodes[:2]).save("resumed")
    assert bases == [None, f"{name}/{first}/0", f"{name}/{second}/0", f"{name}/{second}/1"]
    assert read(nodes[2], name) == ["resumed 0", "resumed 1"]


def test_name_with_other_data_is_not_claimed(nodes, client, name):
    put(client, name, b"a database")
    with fails("invalid", "not a checkpoint"):
        Job(name, nodes[1:])
    assert (client.show(name).owner, client.show(name).epoch) == ("n1", 1)


def test_only_the_parts_of_kept_and_pinned_checkpoints_remain(nodes, client, name):
    job = Job(name, nodes[:2], keep=2)
    pinned = job.save("pinned")
    client.pin(name, pinned.version)
    _, older, newest = [job.save(text) for text in ("dropped", "older", "newest")]
    assert stored(nodes[0], name) == names(pinned, older, newest)
    assert read(nodes[2], name, version=pinned.version) == ["pinned 0", "pinned 1"]
    client.unpin(name)
    last = job.save("last")
    assert stored(nodes[0], name) == names(newest, last)


def test_collection_spares_a_save_in_flight_and_other_names(nodes, client, name):
    job = Job(name, nodes[:2], keep=1)
    Job(f"{name}/average", nodes[:1]).save("nested")
    put(client, f"{name}/notes/0", b"mine")
    job.save("old")
    in_flight = job.write("new")
    ShardedCheckpoint(name, client=nodes[2].client).collect()
    job.commit(in_flight)
    assert read(nodes[2], name) == ["new 0", "new 1"]
    assert read(nodes[2], f"{name}/average") == ["nested 0"]
    assert get(client, f"{name}/notes/0") == b"mine"


def test_slow_collection_spares_what_was_committed_meanwhile(nodes, name):
    job = Job(name, nodes[:2], keep=1)
    job.save("old")

    class Slow(cairnstore.Client):
        def ls(self, prefix=""):
            job.save("same job")
            Job(name, nodes[2:], keep=2).save("next job")
            return super().ls(prefix)

    ShardedCheckpoint(name, client=Slow(nodes[1].endpoint)).collect()
    assert read(nodes[0], name, version=3) == ["same job 0", "same job 1"]
    assert read(nodes[0], name) == ["next job 0"]


def test_rolled_back_checkpoint_keeps_its_parts(nodes, client, name):
    job = Job(name, nodes[:2], keep=2)
    good = job.save("good")
    job.save("diverged")
    roll_back(nodes[0], name, good.version)
    with fails("conflict", "rolled back"):
        job.save("later")
    newest = Job(name, nodes[1:]).save("resumed")
    assert good.version not in [kept.version for kept in client.history(name)]
    assert stored(nodes[0], name) == names(good, newest)


def test_rollback_to_a_checkpoint_without_a_part_is_refused(nodes, client, name):
    job = Job(name, nodes[:2], keep=2)
    broken = job.save("broken")
    job.save("old")
    client.rm(f"{name}/{broken}/1")
    with pytest.raises(subprocess.CalledProcessError, match="exit status 6"):
        roll_back(nodes[0], name, broken.version)
    assert read(nodes[2], name) == OLD
    job.save("the job still owns the name")


def test_failed_collection_does_not_fail_the_save(nodes, name, caplog):
    class WithoutRemoval(cairnstore.Client):
        def rm(self, *names, version=None):
            raise cairnstore.Error("denied", "the key may not remove", "ask for the right")

    Job(name, nodes[:1], keep=1).save("old")
    job = Job(name, nodes[:1])
    job.coordinator = ShardedCheckpoint(name, client=WithoutRemoval(nodes[0].endpoint))
    job.coordinator.claim()
    job.save("new")
    assert read(nodes[1], name) == ["new 0"]
    assert "cannot remove old parts" in caplog.text


class TestBadInput:
    """Each failure raises an error with a code and a hint, and the older checkpoint stays the newest."""

    @pytest.fixture
    def job(self, nodes, name):
        job = Job(name, nodes[:2])
        job.save("old")
        return job

    def test_no_cairn_on_the_path(self, job, nodes, name, monkeypatch, tmp_path):
        attempt = job.write("new")
        with monkeypatch.context() as patch:
            patch.setenv("PATH", str(tmp_path))
            with fails("no_program", "add `cairn` to PATH"):
                job.commit(attempt)
            with fails("no_program"):
                put(nodes[0].client, name, b"new")
        assert not nodes[0].spooled()
        assert read(nodes[2], name) == OLD

    def test_node_that_is_down(self, own_nodes):
        job = Job("job", own_nodes[:2])
        job.save("old")
        attempt = job.coordinator.begin()
        with job.coordinator.create_part(attempt, 0):
            pass
        own_nodes[1].kill()
        rank = ShardedCheckpoint("job", client=cairnstore.Client(own_nodes[1].endpoint, timeout=1))
        with fails("unavailable") as caught, rank.create_part(attempt, 1) as part:
            part.write(b"new")
        assert caught.value.retryable
        assert not own_nodes[1].spooled()
        with fails("durability", "was not saved"):
            job.commit(attempt)
        assert read(own_nodes[2], "job") == OLD

    def test_rank_that_dies_in_its_part(self, job, nodes, name):
        attempt = job.coordinator.begin()
        with job.coordinator.create_part(attempt, 0):
            pass
        code = f"""if True:
            from cairnstore.sharded import *
            with ShardedCheckpoint("{name}").create_part({attempt!r}, 1) as part:
                print("writing")
                input()
        """
        with python(nodes[1], code) as rank:
            read_until(rank, "writing")
            kill(rank)
        with fails("durability", f"{attempt}/1 was not saved"):
            job.commit(attempt)
        assert read(nodes[2], name) == OLD

    def test_rank_that_dies_after_it_has_registered_its_part(self, job, nodes, name, monkeypatch):
        attempt, ls = job.write("new"), cairnstore.Client.ls

        def without_a_version(client, prefix):
            return [replace(found, head=0) if f"{attempt}/1" in found.name else found for found in ls(client, prefix)]

        monkeypatch.setattr(cairnstore.Client, "ls", without_a_version)
        with fails("durability", f"{attempt}/1 was not saved"):
            job.commit(attempt)
        assert read(nodes[2], name) == OLD

    def test_coordinator_that_dies_between_parts_and_commit(self, job, nodes, name):
        before = stored(nodes[0], name)
        code = f"""if True:
            from cairnstore.sharded import *
            checkpoint = ShardedCheckpoint("{name}")
            checkpoint.claim()
            with checkpoint.create_part(checkpoint.begin(), 0) as part:
                part.write(b"new")
            print("saved")
            input()
        """
        with python(nodes[1], code) as coordinator:
            read_until(coordinator, "saved")
            kill(coordinator)
        assert stored(nodes[0], name) > before
        assert Job(name, nodes[2:]).resumes
        assert read(nodes[2], name) == OLD
        assert stored(nodes[0], name) == before

    @pytest.mark.parametrize("node", [0, 2], ids=["same node", "another node"])
    def test_two_jobs_with_one_name(self, job, nodes, name, node):
        attempt = job.write("fenced")
        second = Job(name, [nodes[node]])
        with fails("conflict", "claimed by another job"):
            job.commit(attempt)
        with fails("conflict", "claimed by another job"):
            job.save("fenced")
        assert read(nodes[1], name) == OLD
        second.save("second")
        assert read(nodes[1], name) == ["second 0"]

    @pytest.mark.parametrize("rival", ["claim", "commit"])
    def test_rival_just_before_the_commit(self, job, nodes, name, rival, monkeypatch):
        attempt, other = job.write("late"), job.write("old")
        create = cairnstore.Client.create

        def overtaken(*arguments, **options):
            monkeypatch.undo()
            nodes[0].client.claim(name) if rival == "claim" else job.commit(other)
            return create(*arguments, **options)

        monkeypatch.setattr(cairnstore.Client, "create", overtaken)
        with fails("conflict"):
            job.commit(attempt)
        assert read(nodes[2], name) == OLD

    def test_save_while_the_previous_one_runs(self, job, nodes, name):
        previous, overlapping = job.write("previous"), job.write("overlapping")
        job.commit(previous)
        with fails("conflict", "wait for each save"):
            job.commit(overlapping)
        assert read(nodes[2], name) == ["previous 0", "previous 1"]
        assert str(overlapping) not in stored(nodes[0], name)

    def test_part_that_is_missing_at_the_commit(self, job, nodes, client, name):
        attempt = job.write("new")
        client.rm(f"{name}/{attempt}/1")
        with fails("durability", "was not committed"):
            job.commit(attempt)
        assert read(nodes[2], name) == OLD

    def test_part_that_is_missing_at_the_load(self, job, nodes, client, name):
        attempt = job.save("new")
        manifest = job.coordinator.manifest()
        client.rm(f"{name}/{attempt}/1")
        with fails("corrupt", f"lacks its part {attempt}/1"):
            job.coordinator.manifest()
        with fails("corrupt", "cairn rollback"):
            job.coordinator.open_part(manifest, 1)
        roll_back(nodes[0], name, attempt.version - 1)
        assert read(nodes[2], name) == OLD
