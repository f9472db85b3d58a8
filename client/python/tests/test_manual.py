"""The code in the manual and the README runs. The blocks that need torch run in `training/`."""

import sys

import pytest

from cluster import MANUAL, PACKAGE, code_blocks, environment, output_of, started

MANUAL_PRINTS = """\
b'orders 1042\\n'
not_found
etl/offsets 2
"""


@pytest.mark.parametrize(
    ("page", "expected"),
    [(MANUAL, MANUAL_PRINTS), (PACKAGE / "README.md", "b'orders 1042\\n'\n")],
    ids=["manual", "README"],
)
def test_code_blocks_run_in_order(own_nodes, tmp_path, page, expected):
    code = "".join(block for block in code_blocks(page) if "torch" not in block)
    (tmp_path / "index").mkdir()
    with started([sys.executable, "-c", code], environment(own_nodes[0]), cwd=tmp_path) as process:
        assert output_of(process) == expected
