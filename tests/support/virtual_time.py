"""Runs a coroutine on a clock that jumps to the next timer. For code without real sockets, threads or processes."""

import asyncio
import selectors


class _Selector(selectors.DefaultSelector):
    time = 0.0

    def select(self, timeout=None):
        ready = super().select(None if timeout is None else 0)
        self.time += 0 if ready else timeout or 0
        return ready


def run(coroutine):
    selector = _Selector()
    loop = asyncio.SelectorEventLoop(selector)
    loop.time = lambda: selector.time
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        return runner.run(coroutine)
