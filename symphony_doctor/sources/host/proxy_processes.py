"""Load balancers that run on this machine. The file of one that does not may be a copy from another machine."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path

from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.load_balancer import LoadBalancer


def served_here(balancers: Iterable[LoadBalancer], processes: Path = Path("/proc")) -> set[str]:
    """Return the files that a running load balancer names in its command line, or that are in its folder in /etc."""
    programs = {each.path: each.content.value.program.lower() for each in balancers if isinstance(each.content, Seen)}
    found = set()
    for program, files in _running(set(programs.values()), processes) if programs else ():
        for path in (path for path, its in programs.items() if its == program):
            file = Path(os.path.realpath(path))
            if file in files or all(each.is_relative_to(f"/etc/{program}") for each in (file, *files)):
                found.add(path)
    return found


def _running(programs: set[str], processes: Path) -> Iterator[tuple[str, set[Path]]]:
    """Yield each process of these programs in the doctor's network, with the configuration files that it names."""
    for process in processes.glob("[0-9]*"):
        with contextlib.suppress(OSError, ValueError):
            name = (process / "comm").read_text().strip()
            if name in programs and _shares_network(process):
                # nginx replaces its arguments by one title
                words = os.fsdecode((process / "cmdline").read_bytes()).replace("\0", " ").split()
                named = (path for option, path in pairwise(words) if option in {"-c", "-f", "--config"})
                if "worker" not in words:
                    yield (
                        name,
                        {Path(os.path.realpath(process / "cwd" / path)) for path in named},
                    )


def _shares_network(process: Path) -> bool:
    try:
        return (process / "ns/net").readlink() == (process.parent / "self/ns/net").readlink()
    except PermissionError:
        # only its owner may read that link; everybody may read the routes
        return (process / "net/route").read_bytes() == (process.parent / "self/net/route").read_bytes()
