"""Builds the single executable file: the program, Python and all dependencies, for a machine that has none of them.

It needs micromamba and uv. packaging/README.md explains the result.
"""

from __future__ import annotations

import argparse
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))
from tools import build_needs
from tools.conda_packages import PLATFORMS, install, write_lock

ROOT = Path(__file__).parents[1]
RECIPE = ROOT / "packaging" / "executable"
REQUIREMENTS = ROOT / "requirements" / "executable.lock"

PYTHON = "3.14"
GLIBC = "2.28"
ZIG = "0.15.2"
UV = (sys.executable, "-m", "uv")

PYTHON_PACKAGES = frozenset(
    ("bzip2", "libexpat", "libffi", "liblzma", "libmpdec", "libpython", "libzlib", "openssl", "python", "zstd")
) | {"libgcc"}
"""Packages of conda-forge with Python and the libraries that its modules need. Modules in Rust need libgcc."""

UNUSED = frozenset(
    [
        "__phello__",
        "__pycache__",
        "_pyrepl",
        "curses",
        "ensurepip",
        "idlelib",
        "lib-dynload",
        "pydoc_data",
        "site-packages",
        "sqlite3",
        "test",
        "tkinter",
        "turtle.py",
        "turtledemo",
        "venv",
    ]
)
"""Parts of the standard library that no check needs."""

UNUSED_EXTENSIONS = re.compile(r"_?xx|_test|_ctypes_test|_tkinter|_curses|_sqlite3|readline|_uuid")

UNUSED_DEPENDENCIES = frozenset(("bin", "pygments", "share"))
"""Folders of dependencies that the program never imports: rich needs pygments for source code alone."""

INSTALLER_FILES = frozenset(("INSTALLER", "RECORD", "REQUESTED", "direct_url.json", "uv_cache.json"))
"""Notes of the installer, with times and paths of this machine."""

STORED = re.compile(
    r"[^/]+\.pyc|(encodings|importlib|collections|re|click|msgspec|symphony_doctor)/.*|zlib\.so|libz\.so.*"
)
"""What is not compressed: modules that every start needs, and those without which nothing can be decompressed."""


def lock() -> None:
    """Write the newest Python packages, and their hashes, to the lock files."""
    for architecture in PLATFORMS:
        write_lock(lock_file(architecture), architecture, [f"python={PYTHON}"], PYTHON_PACKAGES)


def build(wheel: Path, target: Path, architecture: str) -> None:
    """Write the executable file with the program of a wheel."""
    with tempfile.TemporaryDirectory() as work:
        _Build(Path(work), architecture).run(wheel.resolve(), target.resolve())


class _Build:
    """The files of one build."""

    def __init__(self, work: Path, architecture: str) -> None:
        """Install Python for the architecture, and one that runs here: it compiles the modules."""
        self._work = work
        self._architecture = architecture
        self._modules = work / "modules"
        self._python = self._install_python(architecture)
        own = platform.machine()
        self._host = self._python if own == architecture else self._install_python(own)
        tools = install(work / "binutils", own, f"binutils_impl_{PLATFORMS[architecture]}")
        self._strip = next((tools / "bin").glob(f"{architecture}-*-strip"))
        self._readelf = next((tools / "bin").glob(f"{architecture}-*-readelf"))

    def run(self, wheel: Path, target: Path) -> None:
        library = self._python / "lib"
        shutil.copytree(library / f"python{PYTHON}", self._modules, ignore=_unused)
        self._install("--require-hashes", "--requirement", REQUIREMENTS)
        self._install("--no-deps", wheel)
        for name in UNUSED_DEPENDENCIES:
            shutil.rmtree(self._modules / name, ignore_errors=True)
        modules, libraries = self._collect_shared_objects()
        (self._modules / "_shared_objects.py").write_text(f"MODULES = {modules!r}\nLIBRARIES = {libraries!r}\n")
        shutil.copy(RECIPE / "_start.py", self._modules)
        # hashes in place of times, and paths without the temporary folder: the same input gives the same bytes
        how = ("-q", "-b", "-j0", "--invalidation-mode", "unchecked-hash", "-s", self._modules)
        _run(self._host / "bin" / "python", "-m", "compileall", *how, self._modules)
        self._link(library / f"libpython{PYTHON}.so.1.0", target)
        with zipfile.ZipFile(target, "a", zipfile.ZIP_DEFLATED) as archive:
            for file in self._contents():
                entry = zipfile.ZipInfo(str(file.relative_to(self._modules)))
                is_stored = STORED.fullmatch(entry.filename)
                entry.compress_type = zipfile.ZIP_STORED if is_stored else zipfile.ZIP_DEFLATED
                archive.writestr(entry, file.read_bytes())
        target.chmod(0o755)

    def _install_python(self, architecture: str) -> Path:
        return install(self._work / architecture, architecture, lock_file(architecture))

    def _install(self, *what: str | Path) -> None:
        machine = f"{self._architecture}-manylinux_{GLIBC.replace('.', '_')}"
        where = ("--target", self._modules, "--python", self._host / "bin" / "python", "--python-platform", machine)
        _run(*UV, "pip", "install", "--quiet", "--link-mode", "copy", *where, *what)

    def _collect_shared_objects(self) -> tuple[dict[str, str], dict[str, tuple[str, ...]]]:
        """Put shared objects side by side. Return the file of each module, and the libraries that each file needs."""
        for file in (self._python / "lib" / f"python{PYTHON}" / "lib-dynload").glob("*.so"):
            if not UNUSED_EXTENSIONS.match(file.name):
                shutil.copy(file, self._modules)
        modules: dict[str, str] = {}
        libraries: dict[str, tuple[str, ...]] = {}
        for file in sorted(self._modules.rglob("*.so")):
            name = ".".join((*file.relative_to(self._modules).parent.parts, file.name.partition(".")[0]))
            modules[name] = f"{name}.so"
            self._pack(file, modules[name], libraries)
            file.unlink()
        return modules, libraries

    def _pack(self, file: Path, name: str, libraries: dict[str, tuple[str, ...]]) -> None:
        dynamic = subprocess.run([self._readelf, "--dynamic", file], capture_output=True, text=True, check=True).stdout
        _run(self._strip, "--strip-unneeded", "-o", self._modules / name, file)
        needed: list[str] = []
        for library in re.findall(r"\(NEEDED\).*\[(.+)\]", dynamic):
            source = self._python / "lib" / library
            if source.exists():
                if library not in libraries:
                    self._pack(source, library, libraries)
                needed += [*libraries[library], library]
        libraries[name] = tuple(dict.fromkeys(needed))

    def _link(self, library: Path, target: Path) -> None:
        _run(self._strip, "--strip-unneeded", "-o", self._work / "libpython.so", library)
        zig = (*UV, "run", "--quiet", "--no-project", "--with", f"ziglang=={ZIG}", "python", "-m", "ziglang")
        options = ("-target", f"{self._architecture}-linux-gnu.{GLIBC}", "-O2", "-s", "-Wall", "-Werror")
        headers = self._python / "include" / f"python{PYTHON}"
        _run(*zig, "cc", *options, f"-I{headers}", "-o", target, RECIPE / "launcher.c", cwd=self._work)

    def _contents(self) -> Iterator[Path]:
        for file in sorted(self._modules.rglob("*")):
            is_unused = file.suffix in {".py", ".pyi", ".h"} or file.name in INSTALLER_FILES
            if file.is_file() and not is_unused:
                yield file


def _unused(_folder: str, names: list[str]) -> set[str]:
    return {name for name in names if name in UNUSED or name.startswith("config-")}


def lock_file(architecture: str) -> Path:
    """Return the lock file with Python for an architecture."""
    return RECIPE / f"python-{architecture}.lock"


def _run(*command: str | Path, cwd: Path | None = None) -> None:
    subprocess.run([str(each) for each in command], check=True, cwd=cwd, stdin=subprocess.DEVNULL)


def main() -> None:
    """Build the file from a wheel, or renew the lock files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("wheel", type=Path, nargs="?", help="the wheel of symphony-doctor")
    parser.add_argument("target", type=Path, nargs="?", help="the file to write")
    parser.add_argument("--architecture", choices=PLATFORMS, default=platform.machine())
    parser.add_argument("--lock", action="store_true", help="write the lock files of Python instead")
    options = parser.parse_args()
    if options.lock:
        lock()
    elif options.target is None:
        parser.error("a wheel and a target are needed")
    else:
        build_needs.require(("micromamba",), ("uv",))
        with build_needs.reported():
            build(options.wheel, options.target, options.architecture)


if __name__ == "__main__":
    main()
