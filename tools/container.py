"""Writes the root file system of the container image: the executable file with what it needs of a distribution.

``packaging/container/Dockerfile`` makes the image of it. micromamba brings glibc and CA certificates.
"""

from __future__ import annotations

import argparse
import io
import platform
import sys
import tarfile
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))

from tools.conda_packages import PLATFORMS, install, write_lock

RECIPE = Path(__file__).parents[1] / "packaging" / "container"
DOCKER_NAMES = {"x86_64": "amd64", "aarch64": "arm64"}
LOADERS = {"x86_64": "lib64/ld-linux-x86-64.so.2", "aarch64": "lib/ld-linux-aarch64.so.1"}
LIBRARIES = ("libc.so.6", "libdl.so.2", "libm.so.6", "libpthread.so.0", "libresolv.so.2", "librt.so.1", "libutil.so.1")

USER = b"nonroot:x:65532:65532::/tmp:/\n"


def write_root(executable: Path, architecture: str, target: Path) -> None:
    """Write the root file system as an archive."""
    with tempfile.TemporaryDirectory() as folder, tarfile.open(target, "w") as archive:
        prefix = install(Path(folder) / "root", architecture, RECIPE / f"glibc-{architecture}.lock")
        system = next(prefix.glob("*/sysroot"))
        loader = LOADERS[architecture]
        _add(archive, "usr/bin/symphony-doctor", executable.read_bytes(), 0o755)
        for name in (Path(loader).name, *LIBRARIES):
            # the loader looks in lib64 on both architectures
            place = loader if name == Path(loader).name else f"lib64/{name}"
            _add(archive, place, next(system.rglob(name)).read_bytes(), 0o755)
        _add(archive, "etc/ssl/cert.pem", (prefix / "ssl" / "cacert.pem").read_bytes())
        _add(archive, "etc/passwd", USER)
        _add(archive, "etc/nsswitch.conf", b"hosts: files dns\n")
        temporary = tarfile.TarInfo("tmp")
        temporary.type = tarfile.DIRTYPE
        temporary.mode = 0o1777
        archive.addfile(temporary)


def _add(archive: tarfile.TarFile, name: str, content: bytes, mode: int = 0o644) -> None:
    member = tarfile.TarInfo(name)
    member.size = len(content)
    member.mode = mode
    archive.addfile(member, io.BytesIO(content))


def lock() -> None:
    """Write the newest glibc and CA certificates to the lock files."""
    for architecture, name in PLATFORMS.items():
        packages = (f"sysroot_{name}", "ca-certificates")
        write_lock(RECIPE / f"glibc-{architecture}.lock", architecture, packages, packages)


def main() -> None:
    """Write the archive beside the Dockerfile, or renew the lock files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("executable", type=Path, nargs="?", help="the file that tools/executable.py made")
    parser.add_argument("folder", type=Path, nargs="?", help="where to write root-ARCHITECTURE.tar")
    parser.add_argument("--architecture", choices=PLATFORMS, default=platform.machine())
    parser.add_argument("--lock", action="store_true", help="write the lock files instead")
    options = parser.parse_args()
    if options.lock:
        lock()
        return
    if options.folder is None:
        parser.error("an executable file and a folder are needed")
    name = f"root-{DOCKER_NAMES[options.architecture]}.tar"
    write_root(options.executable, options.architecture, options.folder / name)


if __name__ == "__main__":
    main()
