"""A *wrapper*: a program such as ssh or `docker exec -i`, which passes only arguments and standard streams to `cairn`.

Each call then is a process of `cairn --call`, whose output `serve/single.rs` of the program describes.
"""

from __future__ import annotations

import os
import re
import select
from collections.abc import Generator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, field

from ._call import QUOTED_CHARACTERS_MAX, Call, started_before_fork
from ._error import Error
from ._process import READ_BYTES_MAX, Process
from ._version import __version__


@dataclass
class Wrapper:
    """The path of a wrapper, and the variables that it gets besides those of this process."""

    path: str
    variables: Mapping[str, str] = field(repr=False)

    def call(self, call: Call) -> Generator[bytes, None, None]:
        """Yields the lines of the reply, as a helper does. Closing the generator cancels the call."""
        words = ["--call", "--output=jsonl", *os.fsdecode(call.words).split("\0")]
        files = {}
        if call.file is not None:
            os.lseek(call.file, 0, os.SEEK_SET)
            files[0 if call.verb == "save" else 1] = call.file
        if 0 in files:
            # The file's path may mean nothing behind the wrapper.
            *options, separator, name, _ = words
            words = [*options, "--allow-empty", f"--input-size={os.fstat(files[0]).st_size}", separator, name, "-"]
        code = None
        errors = ""
        has_report = False
        with ExitStack() as stack:
            process, streams = self._start(words, files, stack)
            for line in self._lines(process, streams, call):
                if found := re.fullmatch(rb'2{"exit":(\d+)}\s*', line):
                    code = int(found[1])
                    continue
                if line.startswith(b"2"):
                    has_report |= line.startswith(b'2{"error":')
                    errors = f"{errors}\n{line[1:].decode(errors='replace')}"[-QUOTED_CHARACTERS_MAX:].strip()
                yield line
        # The program's error for a mistyped argument has no last line.
        if code is None and (not has_report or "--call" in errors):
            raise self._other_release(call) or self._no_result(process, errors, call)
        if call.verb == "ls" and code == 0 and process.exit_code:
            # The wrapper may have lost the end of the list.
            raise self._no_result(process, errors, call)
        yield f"={code}".encode()

    def _start(self, words: list[str], files: dict[int, int], stack: ExitStack) -> tuple[Process, dict[int, bytes]]:
        """Returns a process, and the tag of each pipe that it writes to."""
        streams = {}
        with ExitStack() as theirs:
            for stream in {1, 2} - files.keys():
                reader, writer = os.pipe()
                stack.callback(os.close, reader)
                theirs.callback(os.close, writer)
                streams[reader] = b"%d" % stream
                files = {**files, stream: writer}
            process = Process([self.path, *words], {**os.environ, **self.variables}, files)
            return stack.enter_context(closing(process)), streams

    def _lines(self, process: Process, streams: dict[int, bytes], call: Call) -> Generator[bytes, None, None]:
        """Yields the tagged lines of a process until it has ended. Another process may keep its pipes open."""
        rests = dict.fromkeys(streams, b"")
        while rests and (ready := self._wait(process, list(rests), call)):
            for reader in ready:
                received = os.read(reader, READ_BYTES_MAX)
                *lines, rests[reader] = (rests[reader] + received).split(b"\n")
                if not received:
                    del rests[reader]
                for line in filter(bytes.strip, lines):
                    yield streams[reader] + line
                    if not process.is_own:
                        raise started_before_fork()
        if not process.wait(call.silence_max):
            raise call.silent(self.path)

    def _wait(self, process: Process, readers: list[int], call: Call) -> list[int]:
        """Returns the pipes that can be read, or none if the process has ended."""
        poll = select.poll()
        for reader in readers:
            poll.register(reader, select.POLLIN)
        for ready in call.events(poll):
            if not process.is_own:
                raise started_before_fork()
            if ready or process.has_ended():
                return [reader for reader, _ in poll.poll(0)]
        raise call.silent(self.path)

    def _other_release(self, call: Call) -> Error | None:
        with ExitStack() as stack:
            output = b"\n".join(self._lines(*self._start(["--version"], {}, stack), call)).decode(errors="replace")
        found = re.search(r"^1cairn (\S+)", output, re.MULTILINE)
        if not found or found[1] == __version__:
            return None
        message = f"{self.path} is cairn {found[1]}, which cannot serve cairnstore {__version__}"
        hint = f"put `cairn` of release {__version__} first on PATH in place of {found[1]}, or pass Client(program=...)"
        return Error("no_program", message, hint)

    def _no_result(self, process: Process, errors: str, call: Call) -> Error:
        if (process.exit_code or 0) < 0:
            return call.killed(self.path, errors)
        hint = f"check that `{self.path} --version` prints cairn {__version__}, and that it passes standard error on"
        return Error(
            "internal", f"{self.path} gave no result for `cairn {call.verb}`: {errors}", hint, False, "unknown"
        )
