"""The systemd units that start Symphony, and the directories that they and their drop-ins name."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.services.interpolation import variables_of
from symphony_doctor.formats.services.systemd_unit import Unit, parse, program, specified, split
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.discovery.search import SYMPHONY, Search, directories_in
from symphony_doctor.sources.files.reading import text_of
from symphony_doctor.sources.node.directory import USUAL_DIRECTORIES

FOLDERS = (
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)
"""The unit directories. A file in an earlier one hides a file with the same name in a later one."""

_LIMIT = 256 * 1024
_MOST = 20_000
_SERVICE = lazy_pattern(r"(?P<prefix>[^@]+)(?:@(?P<instance>[^@]*))?\.service")
_USER_ID = lazy_pattern(r"[0-9]{1,10}")
_VARIABLE = lazy_pattern(r"\$(?:\{(\w+)\}|(\w+))")


class SymphonyUnit(Struct, frozen=True):
    """A unit that starts Symphony, with its candidate directories: best first, each with the setting that names it.

    ``environment`` has the variables that the unit sets. ``name`` is the unit name without ``.service``.
    """

    path: Path
    name: str
    instance: str | None
    directories: tuple[tuple[str, str], ...]
    environment: Mapping[str, str]
    working_directory: str = ""
    program: str = ""
    user: int | None = None
    """the user that ``User`` names; ``None`` without that setting, or if /etc/passwd lacks the name"""
    has_other_rights: bool = False
    """it may use files of other owners, because it has capabilities or because systemd changes the owners"""


def units(search: Search, *, by_name: bool = False) -> Iterator[SymphonyUnit]:
    """Yield the units of Symphony, those of a template once for each instance.

    With ``by_name``, read only units with symphony in their name. That saves time on remote hosts.
    """
    entries = {folder: frozenset(_names(search, folder)) for folder in map(search.at, FOLDERS)}
    # of two files with one name, that of the earlier folder counts
    files = {name: folder / name for folder, names in reversed(entries.items()) for name in names}
    for name in sorted({*files, *_enabled(search, entries)}):
        match = _SERVICE.fullmatch(name)
        is_named = SYMPHONY.search(name) is not None
        if match is None or match["instance"] == "" or (by_name and not is_named):
            continue  # a template is started by its instances alone
        template = f"{match['prefix']}@.service" if match["instance"] else None
        file = files.get(name) or files.get(template or "")
        if file is None:
            continue
        texts = [_text(search, file), *(_text(search, each) for each in _drop_ins(search, entries, name, template))]
        if not is_named and not any(map(SYMPHONY.search, texts)):
            continue  # a machine has hundreds of units, and splitting their commands takes most of the time
        unit = parse(texts)
        if is_named or SYMPHONY.search(PurePosixPath(program(unit.words("ExecStart"))).name):
            yield _unit(search, unit, file, name, match["instance"])


def _enabled(search: Search, entries: Mapping[Path, Iterable[str]]) -> set[str]:
    """Return the services in .wants and .requires directories. Instances of templates appear only there."""
    return {
        name
        for folder, names in entries.items()
        for wants in names
        if wants.endswith((".wants", ".requires"))
        for name in _names(search, folder / wants)
        if name.endswith(".service")
    }


def _drop_ins(search: Search, entries: Mapping[Path, Container[str]], name: str, template: str | None) -> list[Path]:
    """Return the drop-ins of a unit, sorted by file name across all folders."""
    found: dict[str, Path] = {}
    for unit in filter(None, (name, template)):
        for folder, names in entries.items():
            for file in _names(search, folder / f"{unit}.d") if f"{unit}.d" in names else ():
                if file.endswith(".conf"):
                    found.setdefault(file, folder / f"{unit}.d" / file)
    return [found[file] for file in sorted(found)]


def _unit(search: Search, unit: Unit, file: Path, name: str, instance: str | None) -> SymphonyUnit:
    stem = name.removesuffix(".service")
    specifiers = {
        "i": instance or "", "I": instance or "", "p": stem.partition("@")[0], "n": name, "N": stem,
        "S": "/var/lib", "E": "/etc", "t": "/run", "%": "%",
    }  # fmt: skip
    home = _home(search, unit.last("User") or "root")
    if home is not None:
        specifiers["h"] = home

    def read(text: str) -> str:
        return specified(text, specifiers)

    working = read(unit.last("WorkingDirectory").lstrip("-")) or None
    working = home if working == "~" else working
    variables = _environment(search, unit, read)

    directories = tuple(_directories(unit, working, variables, read))
    if stem == "symphony":
        # the program may have its directory built in
        directories += tuple((each, "a common directory") for each in USUAL_DIRECTORIES)
    return SymphonyUnit(
        file,
        stem,
        instance,
        directories,
        variables,
        working or "",
        program(unit.words("ExecStart")),
        _user_id(search, read(unit.last("User"))),
        _has_other_rights(unit),
    )


def _has_other_rights(unit: Unit) -> bool:
    capabilities = " ".join(unit.words("AmbientCapabilities")).upper()
    is_dynamic = unit.last("DynamicUser").lower() in {"yes", "true", "on", "1"}
    return is_dynamic or "CAP_DAC_OVERRIDE" in capabilities or "~" in capabilities


def _directories(
    unit: Unit, working: str | None, variables: Mapping[str, str], read: Callable[[str], str]
) -> Iterator[tuple[str, str]]:
    def expanded(word: str) -> str:
        return _VARIABLE.sub(lambda match: variables.get(match[1] or match[2], ""), read(word))

    for value in unit.settings.get("ExecStart", ()):
        words = [expanded(word) for word in split(value)]
        yield from ((each, "an argument of ExecStart") for each in directories_in(words[1:], working))
    if working is not None:
        yield working, "WorkingDirectory"
    yield from ((each, "Environment") for each in directories_in(list(variables.values()), None))
    for key, base in (("StateDirectory", "/var/lib"), ("ConfigurationDirectory", "/etc")):
        yield from ((f"{base}/{read(word).partition(':')[0]}", key) for word in unit.words(key))


def _environment(search: Search, unit: Unit, read: Callable[[str], str]) -> dict[str, str]:
    """Return the variables of a unit. ``EnvironmentFile`` overrides ``Environment``."""
    found = dict(each.partition("=")[::2] for each in map(read, unit.words("Environment")) if "=" in each)
    for file in map(read, unit.words("EnvironmentFile")):
        found |= variables_of(_text(search, search.at(file.lstrip("-"))))
    return found


def _home(search: Search, user: str) -> str | None:
    return _passwd_field(search, user, 5) or None


def _user_id(search: Search, user: str) -> int | None:
    number = user if not user or user.isdecimal() else _passwd_field(search, user, 2)
    return int(number) if _USER_ID.fullmatch(number) else None


def _passwd_field(search: Search, user: str, index: int) -> str:
    lines = _text(search, search.at("/etc/passwd")).splitlines()
    rows = (line.split(":") for line in lines)
    return next((row[index] for row in rows if len(row) > index and row[0] == user), "")


def _names(search: Search, folder: Path) -> Iterable[str]:
    found = search.files.list_directory(folder, _MOST)
    return found.value if isinstance(found, Seen) else ()


def _text(search: Search, file: Path) -> str:
    return text_of(search.files.read_file(file, _LIMIT))
