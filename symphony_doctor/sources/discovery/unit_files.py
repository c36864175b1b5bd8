"""The unit files of a machine: which services may be Symphony's, and their settings where systemd cannot tell them."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path, PurePosixPath
from shlex import join
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.services.systemd_unit import UnitSettings, parse
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.discovery.search import SYMPHONY
from symphony_doctor.sources.host.machine import Machine

_FOLDERS: Final = ("/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib")
"""Each has a unit directory ``systemd/system``. A file in an earlier one hides a file with the same name."""

_MAX_ENTRIES: Final = 20_000
_SERVICE = lazy_pattern(r"(?a)\w[\w:.\\-]*(?:@[\w:.\\-]+)?\.service")


class UnitFiles:
    """The unit directories of a machine. ``enabled`` are the services that have a link in .wants or .requires."""

    def __init__(self, machine: Machine) -> None:
        """List the unit directories."""
        self._machine = machine
        self.enabled: set[str] = set()
        self._mentioning_symphony: set[str] = set()
        self._paths: dict[str, list[str]] = {}
        """the paths of each entry on the host, by its name"""
        for folder in (f"{parent}/systemd/system" for parent in _FOLDERS):
            self._mentioning_symphony.update(name.removesuffix(".d") for name in machine.unit_candidates(folder))
            for name in self._names_in(folder):
                self._paths.setdefault(name, []).append(f"{folder}/{name}")
                if name.endswith((".wants", ".requires")):
                    self.enabled.update(self._names_in(f"{folder}/{name}"))

    def mention_symphony(self, name: str) -> bool:
        """Tell whether Symphony appears in the name of a service, in its files or in those of its template."""
        return bool(SYMPHONY.search(name)) or not self._mentioning_symphony.isdisjoint((name, _template_of(name)))

    def candidates(self, running: Iterable[str]) -> list[str]:
        """Return the ``running`` services and those that mention Symphony. A template counts by its instances."""
        installed = {*(name.removesuffix(".d") for name in self._paths), *self.enabled}
        names = {*running, *filter(self.mention_symphony, installed)}
        return sorted(filter(_SERVICE.fullmatch, names))

    def read(self, name: str, loaded_paths: Iterable[str] = ()) -> UnitSettings:
        """Return the settings in the files of a service, with the properties of ``systemctl show`` that they decide.

        Of the specifiers, only the instance is expanded. Drop-ins for several services, and files in unusual places,
        are read only if they are among the ``loaded_paths`` that systemd has reported.
        """
        real_name = self._real_name(name)
        template = _template_of(name)
        loaded_files = [path for path in loaded_paths if self._machine.files.exists(self._machine.at(path))]
        unit_files = [
            *self._paths.get(real_name, ()),
            *self._paths.get(template, ()),
            *(path for path in loaded_files if path.endswith(".service")),
        ]
        if not unit_files:
            return UnitSettings({"Id": (name,), "LoadState": ("not-found",)})

        drop_ins = [path for path in loaded_files if path.endswith(".conf")]
        for unit in (real_name, template):
            for folder in self._paths.get(f"{unit}.d", ()):
                drop_ins += (f"{folder}/{file}" for file in self._names_in(folder) if file.endswith(".conf"))
        first_of_each_name = {PurePosixPath(path).name: path for path in reversed(drop_ins)}
        drop_ins = [path for _, path in sorted(first_of_each_name.items())]

        instance = name.removesuffix(".service").partition("@")[2]
        texts = [self._machine.text(path) for path in (unit_files[0], *drop_ins)]
        written = parse(text.replace("%i", instance).replace("%I", instance) for text in texts)
        has_second_command = len(written.settings.get("ExecStart", ())) > 1 and written.last("Type") != "oneshot"
        state = "bad-setting" if has_second_command else "loaded"
        properties = {
            "Id": (real_name,),
            "Names": (join((real_name, name)),),
            "LoadState": (state if texts[0] else "masked",),
            "FragmentPath": (unit_files[0],),
            "DropInPaths": (join(drop_ins),),
        }
        return UnitSettings({**written.settings, **properties})

    def _real_name(self, name: str) -> str:
        """Return the service that an alias links to. journald and the cgroups know only that name."""
        paths = self._paths.get(name)
        entry = self._machine.files.entry(self._machine.at(paths[0])) if paths else None
        target = Path(entry.target).name if entry is not None else ""
        return target if target in self._paths and _SERVICE.fullmatch(target) else name

    def _names_in(self, folder: str) -> tuple[str, ...]:
        listing = self._machine.files.list_directory(self._machine.at(folder), _MAX_ENTRIES)
        return listing.value if isinstance(listing, Seen) else ()


def _template_of(name: str) -> str:
    """Return the template of an instance; the name itself for another service."""
    prefix, at_sign, _ = name.partition("@")
    return f"{prefix}@.service" if at_sign else name
