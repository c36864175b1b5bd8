"""The first Python module of the single executable file: makes all others importable, and runs the program.

The modules are in a ZIP archive at the end of the file. ``zipimport`` reads Python modules there, but not shared
objects: those are copied to memory and loaded from there. Nothing is written to disk.
"""

import os
import sys
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from types import ModuleType
from zipimport import zipimporter

import _memory  # part of launcher.c
import _shared_objects  # written by tools/executable.py


class _SharedObjects:
    """Finds extension modules in the archive, and loads the libraries that they need."""

    def __init__(self, archive: zipimporter) -> None:
        self._archive = archive
        self._loaded: set[str] = set()

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        """Return where a module is that is a shared object."""
        file = _shared_objects.MODULES.get(name)
        if file is None:
            return None
        for library in _shared_objects.LIBRARIES[file]:
            if library not in self._loaded:
                self._loaded.add(library)
                path = self._copy(library)
                error = _memory.load(path)
                _close(path)
                if error:
                    raise ImportError(f"cannot load {library}: {error}", name=name)
        return ModuleSpec(name, _Extension(name, self._copy(file)), origin=f"{self._archive.archive}/{file}")

    def _copy(self, file: str) -> str:
        path: str = _memory.copy(self._archive.get_data(f"{self._archive.archive}/{file}"))
        if not path:
            raise ImportError(f"cannot create a file in memory for {file}")
        return path


class _Extension(ExtensionFileLoader):
    """Loads an extension module from a copy in memory, and closes the copy."""

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        origin = spec.origin
        spec.origin = str(self.path)
        try:
            return super().create_module(spec)
        finally:
            spec.origin = origin
            _close(str(self.path))


def _close(path: str) -> None:
    os.close(int(path.rpartition("/")[2]))


def main() -> None:
    """Run the program, or what it starts itself as a child process."""
    sys.frozen = True  # type: ignore[attr-defined]  # what programs that contain Python set
    _find_certificates()
    sys.meta_path.append(_SharedObjects(zipimporter(sys.executable)))
    if sys.argv[1:2] == ["-I"]:
        _run_as_python(sys.argv[2:])
    else:
        from symphony_doctor.entry import main as run  # noqa: PLC0415 - not before its imports can work

        # completion works by this name, also where the file has another one
        sys.argv[0] = "symphony-doctor"
        run()


def _find_certificates() -> None:
    """Let OpenSSL find the CA certificates of Red Hat's distributions, which are not where it looks: in /etc/ssl."""
    bundle = "/etc/pki/tls/cert.pem"
    if "SSL_CERT_FILE" not in os.environ and not os.path.exists("/etc/ssl/cert.pem") and os.path.exists(bundle):  # noqa: PTH110
        os.environ["SSL_CERT_FILE"] = bundle


def _run_as_python(arguments: list[str]) -> None:
    """Do what ``python -I`` does with a file or ``-m MODULE``: ``sys.executable`` is this program."""
    import runpy  # noqa: PLC0415

    if arguments[:1] == ["-S"]:
        del arguments[0]
    packed = f"{sys.executable}/"
    if arguments[:1] == ["-m"] and arguments[1:]:
        name = arguments[1]
        del arguments[0]
    elif arguments and arguments[0].startswith(packed):
        name = arguments[0].removeprefix(packed).partition(".")[0].replace("/", ".")
    else:
        raise SystemExit("symphony-doctor: expected -m MODULE or one of its own files after -I")
    sys.argv = arguments
    runpy.run_module(name, run_name="__main__", alter_sys=True)
