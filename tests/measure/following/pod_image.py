"""The image of the pods: BusyBox, a server, and ``instance.py`` with the part of Python that it loads."""

from __future__ import annotations

import io
import re
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path

from tests.hosts.lab import PROGRAM
from tests.support import images

from . import instance
from .hosts import PYTHON
from .manifests import IMAGE

_LIST_MODULES = """
import runpy, sys, encodings.idna
runpy.run_path(sys.argv[1])
for module in list(sys.modules.values()):
    print(getattr(module, "__file__", None) or "", getattr(module, "__cached__", None) or "", sep="\\n")
"""


def save(path: Path, files: Mapping[str, Path]) -> Path:
    """Write the image, with more ``files`` at their paths in it. Return the path."""
    layer = io.BytesIO(images.busybox_layer())
    with tarfile.open(fileobj=layer, mode="a", dereference=True) as archive:
        for target, source in {**{name: Path(name) for name in _python_files()}, **files}.items():
            archive.add(source, target.lstrip("/"), filter=_for_everyone)
    settings = {"Env": [f"PATH={Path(PROGRAM).parent}:/bin", "GOMAXPROCS=1"]}
    return images.save_layer(path, layer.getvalue(), settings, IMAGE)


def _python_files() -> list[str]:
    """Return Python, the modules of the stand-in, and their libraries. Each container gets a copy of its image."""
    modules = subprocess.check_output([PYTHON, "-IS", "-c", _LIST_MODULES, instance.__file__], text=True).split()
    programs = [PYTHON, *(name for name in modules if name.endswith(".so"))]
    libraries = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", *programs], text=True))
    return sorted(name for name in {PYTHON, *modules, *libraries} if Path(name).is_file())


def _for_everyone(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.mode = 0o755
    return member
