"""The results of a run, and their form as JSON."""

import json
import statistics
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 99.95 else f"{value:#.3g}"


@dataclass(frozen=True)
class Result:
    title: str
    unit: str
    # The samples. Only their median and their range are shown.
    cairn: Sequence[float]
    # Empty if the workload has no peer.
    peer_name: str = ""
    peer: Sequence[float] = ()
    better: str = "lower"

    def __post_init__(self) -> None:
        if not self.cairn or (self.peer_name and not self.peer) or min([*self.cairn, *self.peer]) < 0:
            raise ValueError(f"samples are missing or negative: {self}")

    def quantity(self, value: float) -> str:
        return f"{number(value)} {self.unit}".replace(" /", "/")

    def figure(self, samples: Sequence[float]) -> str:
        median = self.quantity(statistics.median(samples))
        if min(samples) == max(samples):
            return median
        return f"{median} ({number(min(samples))}\N{EN DASH}{number(max(samples))})"

    def cells(self) -> list[str]:
        comparison = [f"{self.peer_name}: {self.figure(self.peer)}", self.better] if self.peer else []
        return [self.title, self.figure(self.cairn), *comparison]


@dataclass
class Run:
    quick: bool
    machine: str
    versions: list[str]
    # The results of each workload. A failed workload keeps those that preceded its failure.
    results: dict[str, list[Result]] = field(default_factory=dict)
    succeeded: list[str] = field(default_factory=list)

    def save(self, path: Path) -> None:
        path.write_text(json.dumps(asdict(self), indent=2) + "\n")

    @staticmethod
    def load(path: Path) -> "Run":
        stored = json.loads(path.read_text())
        stored["results"] = {name: [Result(**row) for row in rows] for name, rows in stored["results"].items()}
        return Run(**stored)
