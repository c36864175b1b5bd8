"""Verification of many signatures by a second process: they take two thirds of the time of a JWT.

A thread would not help, because it needs Python's lock for each. Nothing waits for the process: if it is busy, slow or
gone, the signature is verified here.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from select import PIPE_BUF
from typing import Final, Generic, TypeVar

from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt import Signed
from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.node import signature_program

T = TypeVar("T")

_MOST_WAITING: Final = 48
"""Signatures that the process has not verified yet: those of usual JWTs fit into a pipe."""


def verify_all(items: Iterable[tuple[T, Signed | None]]) -> Iterator[tuple[T, bool]]:
    """Yield each item with whether it has a valid signature, in any order."""
    with closing(_Verifier[T]()) as verifier:
        for item, signed in items:
            if signed is None or not verifier.send(item, signed):
                yield item, signed is not None and _verify(signed)
            yield from verifier.results()
        while verifier.waiting:
            item, signed = verifier.waiting.pop()
            yield item, _verify(signed)
            yield from verifier.results()


def _verify(signed: Signed) -> bool:
    return nkey.verify(signed.issuer, signed.message, signed.signature)


class _Verifier(Generic[T]):
    """The process, which is started for the first signature, and the signatures that it was sent."""

    def __init__(self) -> None:
        self.waiting: deque[tuple[T, Signed]] = deque()
        self._process: subprocess.Popen[bytes] | None = None
        self._pipes: tuple[int, int] | None = None
        self._is_tried = False

    def send(self, item: T, signed: Signed) -> bool:
        """Send a signature to the process; tell whether it had room for it."""
        if not self._is_tried:
            self._is_tried = True
            with suppress(OSError, ValueError):
                self._start()
        key = nkey.signing_key(signed.issuer)
        if self._pipes is None or key is None or len(self.waiting) >= _MOST_WAITING:
            return False
        data = key + signed.signature + signed.message
        data = len(data).to_bytes(4, "little") + data
        try:
            # up to this size a pipe takes all or nothing
            if len(data) > PIPE_BUF or not os.write(self._pipes[0], data):
                return False
        except OSError:
            return False
        self.waiting.append((item, signed))
        return True

    def results(self) -> Iterator[tuple[T, bool]]:
        """Yield the results that have arrived. An invalid signature is a finding, so it is verified again."""
        try:
            results = os.read(self._pipes[1], len(self.waiting)) if self._pipes is not None else b""
        except BlockingIOError:
            return
        for result in results:
            item, signed = self.waiting.popleft()
            yield item, result == 1 or _verify(signed)

    def close(self) -> None:
        """End the process."""
        if self._process is not None:
            self._process.kill()
            with suppress(subprocess.TimeoutExpired):
                self._process.communicate(timeout=1.0)

    def _start(self) -> None:
        import nacl  # noqa: PLC0415 - only its directory is needed

        self._process = process = subprocess.Popen(
            [sys.executable, "-I", "-S", signature_program.__file__, str(Path(nacl.__file__).parents[1])],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=child_environment(os.environ),
        )  # fmt: skip
        if process.stdin is not None and process.stdout is not None:
            self._pipes = process.stdin.fileno(), process.stdout.fileno()
            for each in self._pipes:
                os.set_blocking(each, False)
