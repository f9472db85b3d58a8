"""Cairn and Litestream behind one interface. Each replicates a database of its own through a proxy of its own."""

import json
import re
import sys
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path

import database
import store
from processes import Process, tree
from proxy import Proxy

INTERVAL = "1s"


class Replicator(ABC):
    path: str
    # Patterns for the keys of objects: those that add a version, which is group 1, and those with the whole state.
    version_key: re.Pattern[str]
    whole_key: re.Pattern[str]
    proxy: Proxy
    process: Process

    @abstractmethod
    def restore_command(self, out: str, version: str | None = None) -> list[str]:
        """Returns the command that restores a version, by default the newest."""

    def writer_command(self) -> list[str]:
        return [sys.executable, database.__file__, self.path]

    def pids(self) -> list[int]:
        """Returns the tool's processes, without the writer."""
        self.process.check_running()
        return list(tree(self.process.pid, without=int(Path(f"{self.path}.pid").read_text())))

    def puts_and_lists(self, begun: float, ended: float) -> int:
        return sum(request.is_put_or_list for request in self.proxy.requests if begun <= request.at < ended)

    def uploaded_bytes(self, begun: float, ended: float) -> int:
        """Sums the uploads of a period. Whole copies do not count, because one outweighs minutes of changes."""
        requests = [request for request in self.proxy.requests if begun <= request.at < ended]
        return sum(request.uploaded_bytes for request in requests if not self.whole_key.search(request.key))

    def arrivals(self) -> list[tuple[str, float]]:
        """Returns each version, in order, with the time at which the store first had it."""
        first: dict[str, float] = {}
        for request in self.proxy.requests:
            if request.completes_object and (found := self.version_key.search(request.key)):
                first.setdefault(found[1], request.at)
        # Both tools pad their versions with zeros.
        return sorted(first.items())


class Cairn(Replicator):
    path = "cairn.db"
    version_key = re.compile(r"/\d{10}-(\d{20})-")
    whole_key = re.compile(r"/\d{10}-\d{20}-0{20}-")

    def __init__(self, cleanup: ExitStack, store_port: int) -> None:
        self.proxy = Proxy(cleanup, store_port)
        self._url = store.cairn_url(self.proxy.endpoint)
        agent = ["cairn", "run", "app", "--state", self.path, "--every", INTERVAL, "--to", self._url]
        self.process = Process(cleanup, "cairn", [*agent, "--", *self.writer_command()])
        self.process.wait_until(Path(f"{self.path}.commits").exists)

    def restore_command(self, out: str, version: str | None = None) -> list[str]:
        selection = ["--version", version] if version else []
        return ["cairn", "load", "app", "--from", self._url, "--out", out, *selection]


class Litestream(Replicator):
    path = "litestream.db"
    version_key = re.compile(r"/0000/[0-9a-f]{16}-([0-9a-f]{16})\.ltx$")
    whole_key = re.compile(r"/0{15}1-[0-9a-f]{16}\.ltx$")

    def __init__(self, cleanup: ExitStack, store_port: int) -> None:
        self.proxy = Proxy(cleanup, store_port)
        replica = {
            "type": "s3",
            "endpoint": self.proxy.endpoint,
            "bucket": store.BUCKET,
            "path": "litestream",
            "region": store.REGION,
            "force-path-style": True,
            "access-key-id": store.CREDENTIAL,
            "secret-access-key": store.CREDENTIAL,
            "sync-interval": INTERVAL,
        }
        # Litestream writes one object for each monitor-interval, whatever its sync-interval is.
        db = {"path": str(Path(self.path).resolve()), "monitor-interval": INTERVAL, "replica": replica}
        Path("litestream.yml").write_text(json.dumps({"dbs": [db]}))
        writer = Process(cleanup, "writer", self.writer_command())
        writer.wait_until(Path(f"{self.path}.commits").exists)
        self.process = Process(cleanup, "litestream", ["litestream", "replicate", "-config", "litestream.yml"])

    def restore_command(self, out: str, version: str | None = None) -> list[str]:
        selection = ["-txid", version] if version else []
        return ["litestream", "restore", "-config", "litestream.yml", "-o", out, *selection, self.path]
