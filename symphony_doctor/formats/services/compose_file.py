"""Parser of Compose files. It reads only the keys that the doctor needs, such as mounts, ports and commands."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.position import FormatError, Position
from symphony_doctor.formats.services.interpolation import interpolate, templates_of, values_of, with_values
from symphony_doctor.formats.services.systemd_unit import split

_PORT = re.compile(
    r"(?:(?P<host_ip>\[[^\]]*\]|[^:\[\]]*):)??(?:(?P<published>[\d-]*):)?(?P<target>[\d-]+)(?:/(?P<protocol>\w+))?"
)
NAMES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
"""The default file names, in the order in which Compose tries them."""

OVERRIDES = tuple(name.replace(".y", ".override.y") for name in NAMES)
"""The override files that Compose merges into the default files."""

_NULL = re.compile(r"(?:~|null|Null|NULL|)$")
_NOT_TEXT = re.compile(
    r"(?:true|True|TRUE|false|False|FALSE|[-+]?(?:0[xX][0-9a-fA-F]+|0[oO]?[0-7]+|0[bB][01]+"
    r"|(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?))$"
)
_NAME = "COMPOSE_PROJECT_NAME"
_PAIRS = frozenset({"environment", "labels"})
"""Keys with a mapping, or with a list of NAME=VALUE."""
_WORDS = ("entrypoint", "command")
"""The program of a container. A later file replaces it as a whole."""
_SOURCES = ("configs", "secrets")
_MAX_VALUES = 100_000
_LONGEST_NUMBER = 100
_DEEPEST = 16
"""Maximum depth of ``extends`` and ``include``."""
_WIDEST = 1024
"""Maximum ports in one range."""


class Mount(Struct, frozen=True):
    """A directory or file of a container: ``source`` is a path as it is written, or the key of a volume."""

    source: str
    target: PurePosixPath
    is_volume: bool


class EnvFile(Struct, frozen=True):
    """A file with variables of a service; ``is_raw`` where it has neither quotes nor variables in its values."""

    path: str
    is_raw: bool = False


class Service(Struct, frozen=True):
    """A service. ``words`` is its command, and ``values`` are the values of its environment.

    ``ports`` are (container port, host, published port). ``environment`` is not interpolated. ``exposed`` are the
    container ports, published or not; the image may expose more.
    """

    name: str
    image: str
    mounts: tuple[Mount, ...]
    ports: tuple[tuple[int, str, int], ...]
    names: frozenset[str]
    directory: str
    words: tuple[str, ...]
    values: tuple[str, ...]
    env_files: tuple[EnvFile, ...]
    host_network: bool
    environment: tuple[tuple[str, str], ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    exposed: frozenset[int] = frozenset()


class Volume(Struct, frozen=True):
    """A named volume. ``name`` is its explicit name in Docker, if any; ``device`` is the directory that it binds."""

    name: str | None
    device: str | None


class Project(Struct, frozen=True):
    """The merged content of Compose files. ``is_whole`` is false if they refer to unread files.

    ``configs`` are the files of its ``configs`` and ``secrets``, which services mount by their names.
    """

    name: str | None
    services: tuple[Service, ...]
    volumes: Mapping[str, Volume]
    is_whole: bool


ReadFile: TypeAlias = Callable[[str], bytes | None]
"""Reads a file by its path relative to the project directory. Returns ``None`` if it is missing."""


def parse(
    files: Iterable[tuple[bytes, str]],
    variables: Mapping[str, str],
    read_file: ReadFile = lambda _: None,
    name: str = "",
) -> Project:
    """Parse and merge (content, path) pairs; later files override earlier ones. Raises ``FormatError``.

    ``name`` is the project's name if neither a variable nor a file sets one.
    """
    document: dict[str, Any] = {}
    where = ""
    for content, where in files:
        document = _merged(document, _load(content, where))
    try:
        name = variables.get(_NAME) or interpolate(_text(document.get("name")), variables) or name
        known = {**variables, _NAME: name}
        document = _with_others(document, lambda path: read_file(interpolate(path, known)), known, 0)
        return _project(name, document, lambda value: interpolate(_text(value), known))
    except (ValueError, AttributeError, TypeError, ArithmeticError, RecursionError) as error:
        found = str(error) if type(error) is ValueError else "an unexpected structure"
        raise FormatError(Position(where, 1, 1), "a compose file", found) from None


def _load(content: bytes, where: str) -> dict[str, Any]:
    import yaml  # noqa: PLC0415 - only where there is a compose file: start-up time

    class Loader(yaml.SafeLoader):
        """Reads scalars as Compose does, and all as texts: in YAML 1.1 the port 22:22 is a number of base 60."""

        yaml_implicit_resolvers = {  # noqa: RUF012 - as in PyYAML
            "<": [("tag:yaml.org,2002:merge", re.compile("<<"))],
            **{first: [("tag:yaml.org,2002:null", _NULL)] for first in ("~", "n", "N", "")},
            **{first: [("!plain", _NOT_TEXT)] for first in "+-.0123456789tTfF"},
        }

    Loader.add_constructor("!plain", lambda _loader, node: _plain(node.value))

    # Compose's own tags, which say how files are merged
    Loader.add_constructor("!override", _untagged)
    Loader.add_constructor("!reset", lambda _loader, _node: _Reset())
    try:
        document = yaml.load(content, Loader)  # noqa: S506 - a loader that is safe
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        place = Position(where, mark.line + 1, mark.column + 1) if mark is not None else Position(where, 1, 1)
        problem = error.problem or "something else"
        # the error would quote a password that begins with *, & or !
        named = any(word in problem for word in ("alias", "anchor", "tag", "directive"))
        raise FormatError(place, "YAML", problem.partition("'")[0].strip() if named else problem) from None
    except (yaml.YAMLError, RecursionError, ValueError, LookupError, AttributeError, TypeError, ArithmeticError):
        # a value that does not fit its tag, such as `!!int x`, can raise any of these
        raise FormatError(Position(where, 1, 1), "YAML", "something else") from None
    if not isinstance(document, dict):
        raise FormatError(Position(where, 1, 1), "a compose file with services", "a different structure")
    return document


def _plain(text: str) -> str:
    """Return a truth value or a number without quotes as the text that Compose passes on: 0644 becomes 420."""
    if text[0] in "tTfF":
        return text.lower()
    digits = text.lstrip("+-").lower()
    sign = "-" if text.startswith("-") else ""
    if len(digits) > _LONGEST_NUMBER:
        return text
    if re.fullmatch(r"0(?:x[0-9a-f]+|b[01]+|o?[0-7]+)", digits):
        return f"{sign}{int(digits, 0 if digits[1] in 'xob' else 8)}"
    if digits.isdigit() and not digits.startswith("0"):
        return f"{sign}{digits}"
    value = float(digits)
    return f"{sign}{Decimal(repr(value)).normalize():f}" if value == 0 or 1e-4 <= value < 1e21 else text  # noqa: PLR2004


def _untagged(loader: Any, node: Any) -> Any:  # noqa: ANN401 - of a library imported late
    if type(node).__name__ == "MappingNode":
        return _Mapping(loader.construct_mapping(node, deep=True))
    if type(node).__name__ == "SequenceNode":
        return _List(loader.construct_sequence(node, deep=True))
    return loader.construct_scalar(node)


class _Mapping(dict[str, Any]):
    """A mapping that replaces the value of an earlier file (``!override``)."""


class _List(list[Any]):
    """A list that replaces the value of an earlier file (``!override``)."""


class _Reset(_List):
    """A marker that removes the value of an earlier file (``!reset``)."""


def _merged(base: dict[str, Any], other: dict[str, Any], depth: int = 0, *, nulls: bool = False) -> dict[str, Any]:
    """Merge two files: mappings by key, lists by appending. With ``nulls``, a key without a value counts."""
    found = dict(base)
    for key, written in other.items():
        before = found.get(key)
        value = written
        if isinstance(value, _Reset):
            found.pop(key, None)
            continue
        if value is None and key in found and key not in _WORDS and not nulls:
            continue
        if key in _PAIRS and not isinstance(value, _List):
            before = _pairs(before)
            value = _pairs(value)
        elif key == "env_file" and before is not None and not isinstance(value, _List):
            before = _list(before)
            value = _list(value)
        if isinstance(value, _Mapping | _List):
            found[key] = value
        # the doctor reads nothing deeper than services.NAME.environment
        elif isinstance(before, dict) and isinstance(value, dict) and depth < 4:  # noqa: PLR2004
            found[key] = _merged(before, value, depth + 1, nulls=key == "environment")
        elif isinstance(before, list) and isinstance(value, list) and key not in _WORDS:
            found[key] = [*before, *value]
        else:
            found[key] = value
    return found


def _pairs(value: Any) -> Any:  # noqa: ANN401 - of YAML
    """Convert a list of NAME=VALUE to the equivalent mapping."""
    if not isinstance(value, list):
        return value
    pairs = (_text(each).partition("=") for each in value)
    return {name: text if equals else None for name, equals, text in pairs}


def _text(value: object) -> str:
    if isinstance(value, dict | list):
        raise ValueError("several values instead of one")  # noqa: TRY004 - parse shows its text
    return "" if value is None else str(value)


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else [] if value in (None, "") else [value]


def _size(value: object, sizes: dict[int, int]) -> int:
    """Count the nested values with all aliases expanded. A cycle exceeds the limit."""
    if not isinstance(value, dict | list):
        return 1
    if id(value) not in sizes:
        sizes[id(value)] = _MAX_VALUES
        inner = value.values() if isinstance(value, dict) else value
        sizes[id(value)] = 1 + sum(_size(each, sizes) for each in inner)
    return sizes[id(value)]


def _with_others(
    document: dict[str, Any], read_file: ReadFile, variables: Mapping[str, str], depth: int
) -> dict[str, Any]:
    """Merge a file with those that it includes and extends. Keep references to unreadable files unchanged."""
    left: list[Any] = []
    included: dict[str, Any] = {}
    for each in _list(document.get("include")):
        written = each if isinstance(each, dict) else {"path": each}
        paths = [_text(path) for path in _list(written.get("path"))]
        folder = PurePosixPath(_text(written.get("project_directory")) or PurePosixPath(*paths[:1]).parent)
        files = [_text(path) for path in _list(written.get("env_file"))] or [str(folder / ".env")]
        templates = [templates_of((read_file(path) or b"").decode("utf-8", "replace")) for path in files]
        own = values_of({name: value for each in templates for name, value in each.items()}, variables)
        # the variables of the including project take precedence
        own = {name: value for name, value in own.items() if name not in variables}
        other = _other(paths, folder, read_file, variables, depth, own)
        if other is None:
            left.append(each)
        else:
            left += _list(other.get("include"))
            included = _merged(included, other)
    document = _merged(included, document)
    document = {**document, "include": left} if left else {k: v for k, v in document.items() if k != "include"}
    return {**document, "services": _extended(document.get("services") or {}, read_file, variables, depth)}


def _other(
    paths: Iterable[str],
    folder: PurePosixPath,
    read_file: ReadFile,
    variables: Mapping[str, str],
    depth: int,
    own: Mapping[str, str] | None = None,
) -> dict[str, Any] | None:
    """Load and merge referenced files, with paths relative to the project. ``own`` are their variables."""
    other: dict[str, Any] = {}
    for path in paths:
        content = read_file(path) if depth < _DEEPEST else None
        if content is None:
            return None
        other = _merged(other, _load(content, path))
    if own:
        other |= {key: _with_values(other[key], own) for key in ("services", *_SOURCES, "volumes") if key in other}
    other = _with_others(other, lambda inner: read_file(_rebased_path(inner, folder)), variables, depth + 1)
    services = {name: _rebased(each or {}, folder) for name, each in (other.get("services") or {}).items()}
    sources = {
        key: {name: _from(each, "file", folder) for name, each in (other.get(key) or {}).items()}
        for key in _SOURCES
        if other.get(key)
    }
    return {**other, **sources, "services": services}


def _with_values(value: Any, variables: Mapping[str, str]) -> Any:  # noqa: ANN401 - of YAML
    """Replace variables in all texts of a part of a file."""
    if _size(value, {}) > _MAX_VALUES:
        raise ValueError(f"a part with more than {_MAX_VALUES:,} values")

    def replaced(each: Any) -> Any:  # noqa: ANN401 - of YAML
        if isinstance(each, dict):
            return type(each)({name: replaced(inner) for name, inner in each.items()})
        if isinstance(each, list):
            return type(each)(replaced(inner) for inner in each)
        return with_values(each, variables) if isinstance(each, str) else each

    return replaced(value)


def _rebased_path(path: str, folder: PurePosixPath) -> str:
    """Prefix a relative path with a folder. A path that begins with a variable is assumed to be absolute."""
    return path if path.startswith(("/", "~", "$")) else f"./{folder / path}"


def _from(value: Any, key: str, folder: PurePosixPath) -> Any:  # noqa: ANN401 - of YAML
    if not isinstance(value, dict) or not isinstance(value.get(key), str):
        return value
    return {**value, key: _rebased_path(value[key], folder)}


def _rebased(service: dict[str, Any], folder: PurePosixPath) -> dict[str, Any]:
    """Prefix the relative paths of a service with a folder."""

    def moved(each: Any) -> Any:  # noqa: ANN401 - of YAML
        if isinstance(each, dict):
            return each if each.get("type") == "volume" else _from(each, "source", folder)
        return _rebased_path(each, folder) if isinstance(each, str) and each.startswith(".") else each

    files = [
        _from(each, "path", folder) if isinstance(each, dict) else _rebased_path(_text(each), folder)
        for each in _list(service.get("env_file"))
    ]
    return {**service, "volumes": [moved(each) for each in _list(service.get("volumes"))], "env_file": files}


def _extended(
    services: dict[str, Any], read_file: ReadFile, variables: Mapping[str, str], depth: int
) -> dict[str, Any]:
    """Join each service with the one that it extends, of the same file or of another."""

    def whole(name: str, level: int) -> dict[str, Any]:
        service = services.get(name) or {}
        written = service.get("extends")
        base = written if isinstance(written, dict) else {"service": written}
        wanted = base.get("service")
        file = base.get("file")
        if not isinstance(wanted, str) or level > _DEEPEST:
            return dict(service)
        if file:
            path = _text(file)
            other = _other([path], PurePosixPath(path).parent, read_file, variables, depth + 1)
            inherited = ((other or {}).get("services") or {}).get(wanted)
        else:
            inherited = whole(wanted, level + 1) if wanted in services else None
        if inherited is None:
            return dict(service)
        # dependencies are not inherited
        kept = {key: value for key, value in inherited.items() if key not in {"depends_on", "links", "extends"}}
        return _merged(kept, {key: value for key, value in service.items() if key != "extends"}, 1)

    return {name: whole(name, 0) for name in services}


def _project(name: str, document: dict[str, Any], read: Callable[[Any], str]) -> Project:
    services = document.get("services") or {}
    named = [item for key in _SOURCES for item in (document.get(key) or {}).items()]
    sources = {str(key): read(each["file"]) for key, each in named if isinstance(each, dict) and each.get("file")}
    if _size(services, {}) > _MAX_VALUES:
        raise ValueError(f"services with more than {_MAX_VALUES:,} values")
    found = {name: _service(str(name), each or {}, read, sources) for name, each in services.items()}
    hosts = [entry for service in services.values() for entry in _extra_hosts(service or {}, read)]
    for key, service in found.items():
        found[key] = replace(
            service, names=service.names | {host for host, address in hosts if address in service.names}
        )
    return Project(
        name or None,
        tuple(
            _with_volumes_from(found, each, (services[name] or {}).get("volumes_from")) for name, each in found.items()
        ),
        {str(name): _volume(str(name), each or {}, read) for name, each in (document.get("volumes") or {}).items()},
        "include" not in document and not any("extends" in (each or {}) for each in services.values()),
    )


def _with_volumes_from(services: Mapping[str, Service], service: Service, others: object) -> Service:
    """Add the mounts of other services; those of a container outside of the project are unknown, wherever they are."""
    mounts = {each.target: each for each in service.mounts}
    for written in _list(others):
        kind, _, name = _text(written).partition(":")
        unknown = (Mount(name, PurePosixPath("/"), is_volume=True),) if kind == "container" else ()
        for mount in services[kind].mounts if kind in services else unknown:
            mounts.setdefault(mount.target, mount)
    return replace(service, mounts=tuple(mounts.values())) if others else service


def _volume(key: str, volume: Mapping[str, Any], read: Callable[[Any], str]) -> Volume:
    options = volume.get("driver_opts") or {}
    binds = "bind" in read(options.get("o")).split(",") or "rbind" in read(options.get("o")).split(",")
    external = volume.get("external")
    name = volume.get("name") or (external.get("name") if isinstance(external, dict) else None)
    if not name and external not in (None, "false"):
        name = key
    return Volume(read(name) or None, (read(options.get("device")) or None) if binds else None)


def _configs(service: Mapping[str, Any], read: Callable[[Any], str], sources: Mapping[str, str]) -> Iterator[Mount]:
    """Yield the files that a service mounts by the names of configs and secrets."""
    for key, home in (("configs", "/"), ("secrets", "/run/secrets/")):
        for each in _list(service.get(key)):
            name = read(each.get("source")) if isinstance(each, dict) else read(each)
            target = read(each.get("target")) if isinstance(each, dict) else ""
            if name in sources:
                source = sources[name] if sources[name].startswith((".", "/", "~")) else f"./{sources[name]}"
                yield Mount(source, PurePosixPath(home) / (target or name), is_volume=False)


def _service(name: str, service: Mapping[str, Any], read: Callable[[Any], str], sources: Mapping[str, str]) -> Service:
    values = (_pairs(service.get("environment")) or {}).values()
    words: list[str] = []
    for key in _WORDS:
        written = service.get(key)
        words += [_word(each, read) for each in written] if isinstance(written, list) else split(_word(written, read))
    mounts = {mount.target: mount for each in _list(service.get("volumes")) for mount in _mount(each, read)}
    mounts |= {mount.target: mount for mount in _configs(service, read, sources)}
    return Service(
        name=name,
        image=read(service.get("image")),
        mounts=tuple(mounts.values()),
        ports=tuple(dict.fromkeys(port for each in _list(service.get("ports")) for port in _ports(each, read))),
        names=frozenset({name, *filter(None, (read(service.get(key)) for key in ("container_name", "hostname")))})
        | _aliases(service.get("networks"), read),
        directory=read(service.get("working_dir")),
        words=tuple(words),
        values=tuple(_word(each, read) for each in values),
        env_files=tuple(
            EnvFile(read(each.get("path")), read(each.get("format")) == "raw")
            if isinstance(each, dict)
            else EnvFile(read(each))
            for each in _list(service.get("env_file"))
        ),
        host_network=read(service.get("network_mode")) == "host",
        environment=tuple(_variables(service)),
        labels=tuple(
            (str(name), _word(value, read))
            for labels in (service.get("labels"), (service.get("deploy") or {}).get("labels"))
            for name, value in (_pairs(labels) or {}).items()
        ),
        exposed=frozenset(
            port
            for each in (*_list(service.get("ports")), *_list(service.get("expose")))
            for port in _range(_port(each, read)["target"])
        ),
    )


def _variables(service: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the variables that a service sets; one without a value is passed on from the project."""
    if service.get("hostname"):
        yield "HOSTNAME", _text(service["hostname"])
    for name, value in (_pairs(service.get("environment")) or {}).items():
        yield str(name), f"${{{name}}}" if value is None else _text(value)


def _word(value: object, read: Callable[[Any], str]) -> str:
    """Interpolate a word that might name a directory; empty on failure, as a variable may be set elsewhere."""
    try:
        return read(value)
    except ValueError:
        return ""


def _aliases(networks: object, read: Callable[[Any], str]) -> frozenset[str]:
    """Return the aliases and the fixed addresses of a service."""
    names: set[str] = set()
    for network in networks.values() if isinstance(networks, dict) else ():
        if isinstance(network, dict):
            names.update(map(read, network.get("aliases") or ()))
            names.update(_word(network.get(key), read) for key in ("ipv4_address", "ipv6_address"))
    return frozenset(names - {""})


def _extra_hosts(service: Mapping[str, Any], read: Callable[[Any], str]) -> Iterator[tuple[str, str]]:
    """Yield each host name that a service adds to its /etc/hosts, with the address."""
    written = service.get("extra_hosts")
    entries = (
        [f"{host}={address}" for host, address in written.items()] if isinstance(written, dict) else _list(written)
    )
    for entry in entries:
        text = _word(entry, read)
        host, _, address = text.partition("=" if "=" in text else ":")
        yield host, address.strip("[]")


def _mount(written: Any, read: Callable[[Any], str]) -> Iterator[Mount]:  # noqa: ANN401 - of YAML
    if isinstance(written, dict):
        source, target, kind = (read(written.get(key)) for key in ("source", "target", "type"))
        source = source or read(written.get("src"))
        target = target or read(written.get("dst")) or read(written.get("destination"))
        if source and target and kind in {"bind", "volume", ""}:
            yield Mount(source, PurePosixPath(target), kind == "volume")
        return
    source, colon, rest = read(written).partition(":")
    if colon:  # otherwise it is an anonymous volume, which cannot be located
        yield Mount(source, PurePosixPath(rest.partition(":")[0]), not source.startswith((".", "/", "~")))


def _port(written: Any, read: Callable[[Any], str]) -> dict[str, str]:  # noqa: ANN401 - of YAML
    """Return the parts of a port: its host, and where it is published, by the names of the long form."""
    if isinstance(written, dict):
        return {key: read(written.get(key)) for key in ("host_ip", "published", "target", "protocol")}
    match = _PORT.fullmatch(read(written))
    if match is None:
        raise ValueError("an invalid port (use [[HOST:]PUBLISHED:]PORT)")
    return {name: value or "" for name, value in match.groupdict().items()}


def _ports(written: Any, read: Callable[[Any], str]) -> Iterator[tuple[int, str, int]]:  # noqa: ANN401 - of YAML
    port = _port(written, read)
    if port["protocol"] in {"", "tcp"} and port["published"]:
        for inside, outside in zip(_range(port["target"]), _range(port["published"]), strict=False):
            yield inside, port["host_ip"].strip("[]"), outside


def _range(text: str) -> range:
    first, _, last = text.partition("-")
    found = range(int(first), int(last or first) + 1)
    if len(found) > _WIDEST:
        raise ValueError(f"a range of more than {_WIDEST} ports")
    return found
