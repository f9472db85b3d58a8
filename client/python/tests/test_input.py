"""Values as people type them, and texts that must not reach a terminal."""

import logging
import math
from datetime import timedelta

import pytest

import cairnstore
from cairnstore._input import to_directory, to_seconds
from cluster import fails


@pytest.mark.parametrize("value", [90, timedelta(minutes=1.5), "90S", "1m 30s", "1.5 MIN", "90000ms"])
def test_duration_has_many_forms(value):
    assert to_seconds(value) == 90


@pytest.mark.parametrize("value", ["", "30M", "1h30", "-1s", None])
def test_unclear_duration_is_refused(value):
    with pytest.raises(TypeError, match="number of seconds"):
        to_seconds(value)


@pytest.mark.parametrize("timeout", [-1, math.inf, math.nan])
def test_impossible_timeout_is_refused(timeout, tmp_path):
    with fails("invalid", "is not a duration"):
        cairnstore.Client(f"unix:{tmp_path}/socket", timeout=timeout).ls()


def test_variable_in_a_directory_is_expanded_or_refused(tmp_path, monkeypatch):
    monkeypatch.setenv("SCRATCH", str(tmp_path))
    assert to_directory("$SCRATCH/data") == tmp_path / "data"
    monkeypatch.setenv("SCRATCH", "")
    with fails("invalid", "is not set"):
        cairnstore.local(tmp_path / "$SCRATCH/data")


def test_errors_and_warnings_escape_control_characters(client, name, tmp_path, caplog):
    with pytest.raises(cairnstore.Error, match=r"\\u001b\[31m") as raised:
        client.save(name, tmp_path / "\x1b[31m")
    assert "\x1b" not in str(raised.value)
    logging.getLogger("cairnstore").warning("%s", "100%\x1b")
    assert caplog.messages[-1] == "100%\\u001b"
