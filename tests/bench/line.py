"""A line to the store, with a rate and a delay. It counts the bytes in each direction."""

import asyncio
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import store

# A slow line forwards this much of a second at one time, so that its connections share it evenly.
SLICE_SECONDS = 0.05
READ_BYTES_MAX = 1 << 20
# Limits the bytes that one direction of a connection has in flight.
READS_QUEUED_MAX = 64


@dataclass
class Direction:
    carried: int = 0
    # The monotonic time from which it can carry more.
    free: float = 0


class Line:
    def __init__(self, cleanup: ExitStack, store_port: int, rate: float = float("inf"), round_trip: float = 0) -> None:
        """The rate is in bytes per second, and the round trip in seconds."""
        self.up = Direction()
        self.down = Direction()
        self._store_port = store_port
        self._rate = rate
        self._delay = round_trip / 2
        loop = asyncio.new_event_loop()
        server = loop.run_until_complete(asyncio.start_server(self._serve, store.HOST, 0, limit=READ_BYTES_MAX))
        self.endpoint = f"http://{store.HOST}:{server.sockets[0].getsockname()[1]}"
        threading.Thread(target=loop.run_forever, daemon=True).start()
        cleanup.callback(loop.call_soon_threadsafe, server.close)

    async def _serve(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        with ExitStack() as sockets, suppress(OSError):
            sockets.callback(to_client.close)
            server, to_server = await asyncio.open_connection(store.HOST, self._store_port, limit=READ_BYTES_MAX)
            sockets.callback(to_server.close)
            ways = [self._forward(client, to_server, self.up), self._forward(server, to_client, self.down)]
            _, others = await asyncio.wait(map(asyncio.create_task, ways), return_when=asyncio.FIRST_COMPLETED)
            for other in others:
                other.cancel()

    async def _forward(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, direction: Direction) -> None:
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(READS_QUEUED_MAX)

        async def send() -> None:
            with suppress(OSError):
                while data := await source.read(int(min(READ_BYTES_MAX, self._rate * SLICE_SECONDS))):
                    direction.free = max(direction.free, time.monotonic() - SLICE_SECONDS) + len(data) / self._rate
                    await asyncio.sleep(direction.free - time.monotonic())
                    await in_flight.put((time.monotonic() + self._delay, data))
            await in_flight.put((0, b""))

        sending = asyncio.create_task(send())
        with ExitStack() as tasks, suppress(OSError):
            tasks.callback(sending.cancel)
            while (arrived := await in_flight.get())[1]:
                due, data = arrived
                await asyncio.sleep(due - time.monotonic())
                direction.carried += len(data)
                sink.write(data)
                await sink.drain()
