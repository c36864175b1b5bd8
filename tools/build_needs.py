"""The programs and packages that a build needs, checked before it starts."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from importlib.util import find_spec

_SOURCES = {
    "git": "Install it with your package manager.",
    "micromamba": "Install it from https://mamba.readthedocs.io, or set MAMBA_EXE to its path.",
    "nfpm": "Run `go install github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.47.0` and add ~/go/bin to PATH, "
    "or use --no-packages.",
}


def require(programs: Iterable[str], modules: Iterable[str]) -> None:
    """Exit with a list of all that is missing, and how to get it."""
    paths = {"micromamba": os.environ.get("MAMBA_EXE", "micromamba")}
    lines = [f"{each} is not in PATH. {_SOURCES[each]}" for each in programs if not shutil.which(paths.get(each, each))]
    if absent := [each for each in modules if find_spec(each) is None]:
        pip = f"{sys.executable} -m pip install"
        lines.append(f"Python cannot import {', '.join(absent)}. Run `{pip} 'pip>=25.1' && {pip} . --group release`.")
    if lines:
        sys.exit("\n  ".join(("Cannot build:", *lines)))


@contextmanager
def reported() -> Iterator[None]:
    """Exit with one line where a step fails: the program of the step has printed the reason."""
    try:
        yield
    except subprocess.CalledProcessError as error:
        sys.exit(f"Cannot build: `{' '.join(map(str, error.cmd))}` failed with status {error.returncode}")
    except OSError as error:
        sys.exit(f"Cannot build: {error}")
