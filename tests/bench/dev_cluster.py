"""A cluster of real nodes in the working directory, and its agents."""

import json
import os
import re
import signal
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any

from processes import Process, output


class Agent(Process):
    def events(self, kind: str) -> list[str]:
        """Returns the messages of the agent's events of one kind."""
        parsed = map(json.loads, re.findall(r"^{.*}$", self.log(), re.MULTILINE))
        return [event["message"] for event in parsed if event.get("event") == kind]

    def wait_for(self, kind: str, count: int = 1) -> None:
        self.wait_until(lambda: len(self.events(kind)) >= count)

    def pauses_ms(self) -> list[float]:
        return [float(ms) for ms in re.findall(r"after a pause of (\d+) ms", "\n".join(self.events("saved")))]

    def wait_for_further_cuts(self, count: int) -> None:
        total = len(self.pauses_ms()) + count
        self.wait_until(lambda: len(self.pauses_ms()) >= total)


class Cluster:
    """The nodes n1, n2, … on free ports. `as_user` is the prefix of each command."""

    def __init__(self, cleanup: ExitStack, nodes: int = 3, storage_nodes: int = 0, as_user: Sequence[str] = ()) -> None:
        self._cleanup = cleanup
        self._as_user = as_user
        self._agents_started = 0
        flags = [f"--nodes={nodes}", f"--storage-nodes={storage_nodes}", "--dir=nodes", "--base-port=0"]
        self._dev = Process(cleanup, "dev", [*as_user, "cairnd", "dev", *flags])
        self._dev.wait_until(lambda: re.search("^ready", self._dev.log(), re.MULTILINE))
        with open("nodes/cluster.json") as description:
            self.nodes: dict[str, Any] = {node["name"]: node for node in json.load(description)["nodes"]}

    def _command(self, nodes: Sequence[str]) -> list[str]:
        endpoints = ",".join(self.nodes[node]["endpoint"] for node in nodes)
        return [*self._as_user, "cairn", "-o", "json", "--endpoint", endpoints]

    def cairn(self, *arguments: str) -> Any:
        """Runs a command, and returns its parsed output."""
        return json.loads(output([*self._command(["n1", "n2", "n3"]), *arguments]) or "null")

    def wait_until(self, condition: Callable[[], object]) -> None:
        self._dev.wait_until(condition)

    def repeat(self, *arguments: str, until: Callable[[Any], object] = lambda _: True) -> None:
        """Repeats a command until it succeeds with an output that meets the condition."""
        self.wait_until(lambda: until(self.cairn(*arguments)))

    def leader(self) -> str:
        return str(self.cairn("cluster", "status")["leader"])

    def agent(self, node: str, name: str, state: str, flags: str, program: list[str]) -> Agent:
        """Starts an agent. In a cluster of three, it also gets the endpoints of the other nodes."""
        others = [other for other in self.nodes if other != node and len(self.nodes) == 3]
        command = [*self._command([node, *others]), "run", name, "--state", state, *flags.split(), "--", *program]
        self._agents_started += 1
        return Agent(self._cleanup, f"agent-{self._agents_started}-{node}", command)

    def check_saved(self, name: str, state: str) -> None:
        """Loads the newest version into the directory `loaded`, and fails unless it equals the state."""
        self.cairn("load", name, "--out", "loaded")
        output(["diff", "--recursive", "--brief", state, "loaded"])

    def kill(self, node: str, agent: Agent | None = None) -> None:
        """Kills a node and its agent. The agent's guard then ends the application."""
        os.kill(self.nodes[node]["pid"], signal.SIGKILL)
        if agent:
            os.kill(agent.pid, signal.SIGKILL)

    def restart(self, node: str) -> None:
        command = [*self._as_user, "cairnd", "start", "--config", f"nodes/{node}/cairnd.toml"]
        process = Process(self._cleanup, node, command)
        self.nodes[node]["pid"] = process.pid
        process.wait_for_success([*self._command([node]), "node", "ls"])

    def replace(self, node: str) -> None:
        """Kills a node other than n1, and replaces it with an empty one."""
        self.kill(node)
        self.repeat("node", "remove", node, "--yes")
        output(["find", f"nodes/{node}", "-mindepth", "1", "!", "-name", "cairnd.toml", "-delete"])
        seed = self.nodes["n1"]["endpoint"]
        output([*self._as_user, "cairnd", "join", "--config", f"nodes/{node}/cairnd.toml", "--seed", seed])
        self.restart(node)
