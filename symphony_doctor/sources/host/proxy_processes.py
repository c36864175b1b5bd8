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
    """Return the paths of those configuration files that a load balancer running on this machine has loaded."""
    program_by_path = {
        balancer.path: balancer.content.value.program.lower()
        for balancer in balancers
        if isinstance(balancer.content, Seen)
    }
    if not program_by_path:
        return set()
    served_paths = set()
    for running_program, named_files in _running_balancers(set(program_by_path.values()), processes):
        for path, program in program_by_path.items():
            if program == running_program and _is_loaded(path, program, named_files):
                served_paths.add(path)
    return served_paths


def _is_loaded(path: str, program: str, named_files: set[Path]) -> bool:
    """Tell whether a running ``program``, whose command line has ``named_files``, uses the file at ``path``.

    It does if it names the file. A file in the program's standard folder, such as /etc/nginx, counts too, unless the
    command line names a file outside that folder.
    """
    real_path = Path(os.path.realpath(path))
    are_all_in_etc = all(file.is_relative_to(f"/etc/{program}") for file in (real_path, *named_files))
    return real_path in named_files or are_all_in_etc


def _running_balancers(programs: set[str], processes: Path) -> Iterator[tuple[str, set[Path]]]:
    """Yield each process of these programs in the doctor's network, with the configuration files that it names."""
    for process in processes.glob("[0-9]*"):
        with contextlib.suppress(OSError, ValueError):
            name = (process / "comm").read_text().strip()
            if name not in programs or not _shares_network(process):
                continue
            # nginx replaces its arguments by one title
            arguments = os.fsdecode((process / "cmdline").read_bytes()).replace("\0", " ").split()
            if "worker" in arguments:
                continue  # only the title of the master process names the files
            paths = (path for option, path in pairwise(arguments) if option in {"-c", "-f", "--config"})
            yield name, {Path(os.path.realpath(process / "cwd" / path)) for path in paths}


def _shares_network(process: Path) -> bool:
    try:
        return (process / "ns/net").readlink() == (process.parent / "self/ns/net").readlink()
    except PermissionError:
        # only its owner may read that link; everybody may read the routes
        return (process / "net/route").read_bytes() == (process.parent / "self/net/route").read_bytes()
