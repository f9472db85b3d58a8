"""The holder's side of a lease.

The cluster counts a lease from when it applied the request. The holder counts it from before it sent the request, on a
clock that keeps running while the machine is suspended, so the lease always ends at the holder first.

    requested  renew                 lost
        |--------|--------------------|----------|--> another node may own the name
        0       1/6                  2/3         1
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from ._error import Error
from ._program import Program, command, duration, log

#: Share of the lease after which it is renewed.
RENEW_AFTER = 1 / 6
#: Share of the lease after which it is reported as lost. The rest is the holder's time to stop its work.
LOST_AFTER = 2 / 3
#: Seconds between a failed renewal and the next one.
RETRY_SECONDS = 0.1


def _now() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Lease:
    """Exclusive ownership of a name, which a thread renews until the `with` block ends. See `Client.lease`.

    Attributes:
        name: The leased name.
        epoch: The fencing token. Saves need it while the lease lasts.
    """

    epoch: int

    def __init__(self, program: Program, name: str, seconds: float, on_lost: Callable[[Error], object] | None) -> None:
        self.name = name
        self._program = program
        self._seconds = seconds
        self._on_lost = on_lost
        self._lock = threading.Lock()
        self._requested = 0.0
        self._loss: Error | None = None
        self._ending = threading.Event()
        self._renewer = threading.Thread(target=self._keep, name=f"lease of {name}", daemon=True)

    def __enter__(self) -> Lease:
        if self._renewer.ident is not None:
            raise Error("invalid", f"this lease of {self.name} was already used", "call lease() again")
        self._requested = _now()
        (claimed,) = self._program.run(command("claim", self.name, lease=duration(self._seconds)))
        self.epoch = claimed["epoch"]
        # A claim that had to wait, for example for an election, has used up its own lease.
        if self._until(RENEW_AFTER) <= 0:
            self._requested = self._renew(self._seconds * LOST_AFTER)
        self._renewer.start()
        return self

    def __exit__(self, exception_type: type[BaseException] | None, *_: object) -> None:
        loss = self._find_loss()
        self._ending.set()
        self._renewer.join()
        with self._lock:
            self._loss = loss or Error("conflict", f"the lease of {self.name} has ended", "call lease() again")
        if loss is None:
            self._release()
        elif exception_type is None:
            raise loss

    @property
    def held(self) -> bool:
        """Whether the lease is still held. A lost lease stays lost."""
        return self._find_loss() is None

    def check(self) -> None:
        """Raises `Error` if the lease is no longer held."""
        if loss := self._find_loss():
            raise loss

    def _until(self, share: float) -> float:
        """Returns the seconds until this share of the lease has passed."""
        return self._requested + self._seconds * share - _now()

    def _find_loss(self) -> Error | None:
        # The clock decides, not the thread: after a pause of the process, the caller may run first.
        with self._lock:
            if self._loss is None and self._until(LOST_AFTER) <= 0:
                message = f"the lease of {self.name} was not renewed for {self._seconds * LOST_AFTER:.1f} s"
                hint = "stop the work, and see `cairn cluster health`"
                self._loss = Error("unavailable", message, hint, retryable=True)
            return self._loss

    def _keep(self) -> None:
        """Renews the lease until it ends or is lost."""
        while not self._ending.wait(max(self._until(RENEW_AFTER), RETRY_SECONDS)):
            if self.held:
                self._try_to_renew()
            if loss := self._find_loss():
                if self._on_lost:
                    self._on_lost(loss)
                return

    def _try_to_renew(self) -> None:
        try:
            requested = self._renew(self._until(LOST_AFTER))
        except (Error, OSError) as error:
            log.info("cannot renew the lease of %s: %s", self.name, error)
            if isinstance(error, Error) and error.code in ("conflict", "not_found"):
                with self._lock:
                    self._loss = self._loss or error
        else:
            with self._lock:
                self._requested = requested

    def _renew(self, seconds: float) -> float:
        """Renews the lease within `seconds`, and returns the time from which it counts."""
        requested = _now()
        self._program.within(seconds).run(command("renew", self.name, epoch=self.epoch), kill_after=seconds)
        return requested

    def _release(self) -> None:
        try:
            self._program.within(self._seconds).run(command("release", self.name, epoch=self.epoch))
        except Error as error:
            log.warning("cannot release %s, so its lease runs until it expires: %s", self.name, error.message)
