"""Prints the results as a Markdown table."""

from collections.abc import Iterable

MIB = 1 << 20


def header() -> None:
    row("Measure", "Cairn", "Peer", "Ratio")
    print("|---|---|---|---|", flush=True)


def row(measure: str, cairn: str = "", peer: str = "", ratio: str = "") -> None:
    print(f"| {measure} | {cairn} | {peer} | {ratio} |", flush=True)


def number(value: float) -> str:
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}"


def compare(measure: str, unit: str, values: Iterable[float]) -> None:
    """Prints two values, Cairn's and then the peer's, and their ratio."""
    cairn, peer = values
    ratio = f"{number(cairn / peer)} \N{MULTIPLICATION SIGN}" if peer else ""
    row(measure, f"{number(cairn)} {unit}", f"{number(peer)} {unit}", ratio)


def breakdown(unit: str, values: dict[str, float]) -> None:
    """Prints the share of each of Cairn's processes in the previous row."""
    row("… by process", ", ".join(f"{role} {number(value)}" for role, value in sorted(values.items())) + f" {unit}")
