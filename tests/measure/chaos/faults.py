"""How each fault is made on a real cluster."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from symphony_doctor.lab import buckets, layout
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from tests.support.clocks import shift_clock

from .arena import Arena
from .plan import Fault

_SPARE = 8 << 20
_TWIN_PORTS = 1000
_WITHIN = 20.0
SLOW = 300_000
"""Microseconds that each write at an offset and each fsync takes on a slow disk."""


class CannotMakeError(Exception):
    """This machine lacks what the fault needs."""


async def make(built: Arena, fault: Fault) -> None:
    """Make a fault. Raises `CannotMakeError` where that is not possible here."""
    await _MAKERS[fault.kind](built, fault)


def _node_directory(built: Arena, fault: Fault) -> Path:
    return built.lab.node(fault.nodes[0]).directory


def _pid(built: Arena, fault: Fault) -> int:
    pid = built.lab.node(fault.nodes[0]).pid
    if pid is None:
        raise CannotMakeError(f"{fault.nodes[0]} does not run")
    return pid


async def _killed(built: Arena, fault: Fault) -> None:
    await built.lab.stop_node(fault.nodes[0], kill=True)


async def _stopped(built: Arena, fault: Fault) -> None:
    os.kill(_pid(built, fault), signal.SIGSTOP)


async def _cut_off(built: Arena, fault: Fault) -> None:
    (victim,) = fault.nodes
    for other in built.site.hosts.names:
        if other != victim:
            if fault.kind != "mute":
                built.site.hosts.way(other, victim, drop=True)
            if fault.kind != "deaf":
                built.site.hosts.way(victim, other, drop=True)


async def _split(built: Arena, fault: Fault) -> None:
    (victim,) = fault.nodes
    for other in built.site.names:
        if other != victim:
            built.site.hosts.between(victim, other, drop=True)
            built.site.close_routes(victim, other)


async def _apart(built: Arena, fault: Fault) -> None:
    one, other = fault.nodes
    built.site.hosts.way(one, other, drop=True)
    if fault.kind == "apart":
        built.site.hosts.way(other, one, drop=True)
    # as the kernel does after minutes of silence
    built.site.close_routes(one, other)


async def _clock(built: Arena, fault: Fault) -> None:
    shift_clock(_pid(built, fault), fault.amount)


async def _slow_disk(built: Arena, fault: Fault) -> None:
    """Let a debugger hold each write to a file: no kernel module and no other file system is needed."""
    strace = shutil.which("strace")
    if strace is None:
        raise CannotMakeError("there is no strace")
    pid = _pid(built, fault)
    calls = "pwrite64,fsync"
    order = (f"--trace={calls}", f"--inject={calls}:delay_enter={SLOW}", "-o", "/dev/null", "-p", str(pid))
    tracer = built.background(strace, "-f", "-qq", *order)
    deadline = time.monotonic() + _WITHIN
    while not _is_traced(pid):
        if tracer.poll() is not None or time.monotonic() > deadline:
            raise CannotMakeError("strace cannot attach")
        await asyncio.sleep(0.05)


def _is_traced(pid: int) -> bool:
    return "TracerPid:\t0" not in Path(f"/proc/{pid}/status").read_text()


async def _full_disk(built: Arena, fault: Fault) -> None:
    """Move the store to a small file system of its own, and fill that to its last byte."""
    (name,) = fault.nodes
    store = _node_directory(built, fault) / layout.STORAGE
    await built.lab.stop_node(name)
    before = store.with_name("before")
    store.rename(before)
    store.mkdir(mode=0o700)
    size = _SPARE + sum(path.stat().st_size for path in before.rglob("*") if path.is_file())
    _mount(store, size)
    built.stack.callback(_unmount, built, name, store)
    shutil.copytree(before, store, dirs_exist_ok=True)
    shutil.rmtree(before)
    await built.lab.start_node(name)
    await built.lab.wait_healthy()
    with contextlib.suppress(OSError), (store / "filler").open("wb", buffering=0) as filler:
        while True:
            filler.write(bytes(4096))


def _mount(place: Path, size: int) -> None:
    command = ("mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "tmpfs", str(place))
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise CannotMakeError(f"no tmpfs: {done.stderr.strip()}")


def _unmount(built: Arena, name: str, store: Path) -> None:
    asyncio.run(built.lab.stop_node(name, kill=True))
    subprocess.run(["umount", "-l", str(store)], capture_output=True, check=False)  # noqa: S607


async def _twice(built: Arena, fault: Fault) -> None:
    """Start a copy of a node beside it, as from the image of a machine: the same name and store at other ports."""
    (name,) = fault.nodes
    lab = built.lab
    source = _node_directory(built, fault)
    copy = built.backups / f"{name}-twin"
    with contextlib.suppress(shutil.Error):
        shutil.copytree(source, copy)
    address = lab.node_state(name).address
    text = (copy / layout.NATS_CONFIG).read_text()
    for port in (address.client_port, address.websocket_port):
        text = text.replace(f"  port: {port}", f"  port: {port + _TWIN_PORTS}")
        text = text.replace(f"\nport: {port}", f"\nport: {port + _TWIN_PORTS}")
    own = f"listen: {address.host}:{address.route_port}"
    text = text.replace(own, f"listen: {address.host}:{address.route_port + _TWIN_PORTS}")
    layout.write_private(copy / layout.NATS_CONFIG, text)
    command = ("ip", "netns", "exec", address.namespace or "", lab.state.server, "-c", layout.NATS_CONFIG)
    twin = built.background(*command, directory=copy)
    deadline = time.monotonic() + _WITHIN
    log = copy / layout.NATS_LOG
    size = (source / layout.NATS_LOG).stat().st_size
    while not log.exists() or "Server is ready" not in log.read_text()[-20_000:] or log.stat().st_size <= size:
        if twin.poll() is not None or time.monotonic() > deadline:
            raise LabError(f"the twin of {name} ended, or is not ready")
        await asyncio.sleep(0.1)


async def _backup(built: Arena, fault: Fault) -> None:
    """Put a node back to what it was some time ago, and start it."""
    (name,) = fault.nodes
    directory = _node_directory(built, fault)
    await built.lab.stop_node(name)
    shutil.rmtree(directory)
    shutil.copytree(built.backups / name, directory)
    await built.lab.start_node(name)


async def _file(built: Arena, fault: Fault) -> None:
    directory = _node_directory(built, fault)
    what, _, how = fault.kind.rpartition("-")
    owner = built.lab.keys.users[0]
    stream = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    if what == "stream":
        await _old_enough(built)
        await asyncio.to_thread(_remove, directory / layout.STORAGE / "jetstream" / owner.key / "streams" / stream)
        return
    path = {
        "jwt": directory / layout.ACCOUNTS / f"{owner.key}.jwt",
        "meta": directory / layout.STORAGE / "jetstream" / owner.key / "streams" / stream / "meta.inf",
        "config": directory / layout.NATS_CONFIG,
        "symphony-config": directory / layout.SYMPHONY_CONFIG,
    }[what]
    if how == "deleted":
        path.unlink()
    else:
        os.truncate(path, path.stat().st_size // 2)


def _remove(directory: Path) -> None:
    """Remove a directory in which a server goes on writing."""
    deadline = time.monotonic() + _WITHIN
    while True:
        try:
            shutil.rmtree(directory)
        except FileNotFoundError:
            return
        except OSError as error:
            if error.errno != errno.ENOTEMPTY or time.monotonic() > deadline:
                raise
        else:
            return


async def _old_enough(built: Arena) -> None:
    """Wait where the stream has just been created: it would not be missed yet."""
    from symphony_doctor.lab.faults import streams as faults_streams

    owner = common.user(built.lab, None)
    await faults_streams._wait_until_old(built.lab, owner.key, f"KV_{buckets.EXTENSION_BUCKETS[0]}")


_MAKERS: dict[str, Callable[[Arena, Fault], Awaitable[None]]] = {
    "killed": _killed,
    "stopped": _stopped,
    **dict.fromkeys(("cut-off", "deaf", "mute"), _cut_off),
    "split": _split,
    **dict.fromkeys(("apart", "one-way"), _apart),
    "clock": _clock,
    "slow-disk": _slow_disk,
    "full-disk": _full_disk,
    "twice": _twice,
    "backup": _backup,
    **dict.fromkeys(
        (
            "jwt-deleted",
            "jwt-truncated",
            "stream-deleted",
            "meta-truncated",
            "config-deleted",
            "config-truncated",
            "symphony-config-deleted",
            "symphony-config-truncated",
        ),
        _file,
    ),
}
