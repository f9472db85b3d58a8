"""Passes TCP connections from 127.0.0.2 to the same ports of 127.0.0.1, for kernels without netem.

`relay.py MILLISECONDS PORT…` starts without a delay. SIGUSR1 delays the bytes in each direction, and SIGUSR2 ends that.
"""

import contextlib
import queue
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable

CHUNK_BYTES = 1 << 16
# The chunks that are under way in one direction of a connection.
CHUNKS_MAX = 256

# Each chunk has the time at which it is due. An empty one ends the stream.
Chunks = queue.Queue[tuple[float, bytes]]


def spawn(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


class Relay:
    delay_seconds = 0.0

    def accept(self, listener: socket.socket) -> None:
        while True:
            near, _ = listener.accept()
            try:
                far = socket.create_connection(("127.0.0.1", listener.getsockname()[1]))
            except ConnectionError:
                near.close()
                continue
            for source, target in (near, far), (far, near):
                target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                chunks = Chunks(CHUNKS_MAX)
                spawn(self.receive, source, chunks)
                spawn(send, chunks, target)

    def receive(self, source: socket.socket, chunks: Chunks) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(CHUNK_BYTES):
                chunks.put((time.monotonic() + self.delay_seconds, data))
        chunks.put((0, b""))


def send(chunks: Chunks, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        for due, data in iter(chunks.get, (0, b"")):
            time.sleep(max(0, due - time.monotonic()))
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


def main(milliseconds: str, *ports: str) -> None:
    delays = {signal.SIGUSR1: float(milliseconds) / 1000, signal.SIGUSR2: 0.0}
    signal.pthread_sigmask(signal.SIG_BLOCK, delays)
    relay = Relay()
    for port in ports:
        spawn(relay.accept, socket.create_server(("127.0.0.2", int(port))))
    print("ready", flush=True)
    while True:
        relay.delay_seconds = delays[signal.Signals(signal.sigwait(delays))]


if __name__ == "__main__":
    main(*sys.argv[1:])
