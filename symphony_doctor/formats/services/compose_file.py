"""Parser of Compose files. It reads only the keys that the doctor needs, such as mounts, ports and commands."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.position import FilePosition, FormatError
from symphony_doctor.formats.services.interpolation import interpolate, templates_of, values_of, with_values
from symphony_doctor.formats.services.systemd_unit import split

if TYPE_CHECKING:
    from yaml import SafeLoader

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
_PROJECT_NAME_VARIABLE = "COMPOSE_PROJECT_NAME"
_PAIR_KEYS = frozenset({"environment", "labels"})
"""Keys with a mapping, or with a list of NAME=VALUE."""
_COMMAND_KEYS = ("entrypoint", "command")
"""The program of a container. A later file replaces it as a whole."""
_SOURCE_KEYS = ("configs", "secrets")
_MAX_VALUES = 100_000
_MAX_NUMBER_CHARACTERS = 100
_MAX_DEPTH = 16
"""Maximum depth of ``extends`` and ``include``."""
_MAX_PORTS_IN_RANGE = 1024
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


class ComposeService(Struct, frozen=True):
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
    services: tuple[ComposeService, ...]
    volumes: Mapping[str, Volume]
    is_whole: bool


ReadFile: TypeAlias = Callable[[str], bytes | None]
"""Reads a file by its path relative to the project directory. Returns ``None`` if it is missing."""

_Expand: TypeAlias = Callable[[Any], str]
"""Returns a scalar of the file as text, with its variables replaced. Raises ``ValueError``."""

_MAX_MERGE_DEPTH = 4
"""The doctor reads nothing deeper than services.NAME.environment."""


def parse(
    files: Iterable[tuple[bytes, str]],
    variables: Mapping[str, str],
    read_file: ReadFile = lambda _: None,
    name: str = "",
) -> Project:
    """Parse and merge Compose files, each given as its content and its path. Raises ``FormatError``.

    Later files override earlier ones. ``name`` is the project's name if neither a variable nor a file sets one.
    """
    document: dict[str, Any] = {}
    where = ""
    for content, where in files:
        document = _merge(document, _load(content, where))
    try:
        name_in_environment = variables.get(_PROJECT_NAME_VARIABLE)
        name = name_in_environment or interpolate(_as_text(document.get("name")), variables) or name
        all_variables = {**variables, _PROJECT_NAME_VARIABLE: name}

        def expand(value: object) -> str:
            return interpolate(_as_text(value), all_variables)

        document = _resolve_references(document, lambda path: read_file(expand(path)), all_variables, depth=0)
        return _project(name, document, expand)
    except (ValueError, AttributeError, TypeError, ArithmeticError, RecursionError) as error:
        # only a plain ValueError has a message for users; the others come from a value of an unexpected type
        reason = str(error) if type(error) is ValueError else "an unexpected structure"
        raise FormatError(FilePosition(where, 1, 1), "a compose file", reason) from None


def _load(content: bytes, where: str) -> dict[str, Any]:
    """Parse the YAML of one Compose file. Raises ``FormatError``, whose message quotes no value of the file."""
    import yaml  # noqa: PLC0415 - only where there is a compose file: start-up time

    loader = _compose_loader()
    try:
        document = yaml.load(content, loader)  # noqa: S506 - a loader that is safe
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        place = FilePosition(where, mark.line + 1, mark.column + 1) if mark is not None else FilePosition(where, 1, 1)
        problem = error.problem or "something else"
        # such an error would quote a password that begins with *, & or !
        if any(word in problem for word in ("alias", "anchor", "tag", "directive")):
            problem = problem.partition("'")[0].strip()
        raise FormatError(place, "YAML", problem) from None
    except (yaml.YAMLError, RecursionError, ValueError, LookupError, AttributeError, TypeError, ArithmeticError):
        # a value that does not fit its tag, such as `!!int x`, can raise any of these
        raise FormatError(FilePosition(where, 1, 1), "YAML", "something else") from None
    if not isinstance(document, dict):
        raise FormatError(FilePosition(where, 1, 1), "a compose file with services", "a different structure")
    return document


def _compose_loader() -> type[SafeLoader]:
    """Return a YAML loader that reads scalars as Compose does, and all of them as texts.

    PyYAML's own loader follows YAML 1.1, in which the port 22:22 is a number of base 60.
    """
    import yaml  # noqa: PLC0415

    class Loader(yaml.SafeLoader):
        # for each first character of a scalar without quotes: its tag, and the pattern that it must match
        yaml_implicit_resolvers = {  # noqa: RUF012 - as in PyYAML
            "<": [("tag:yaml.org,2002:merge", re.compile("<<"))],
            **{first: [("tag:yaml.org,2002:null", _NULL)] for first in ("~", "n", "N", "")},
            # truth values and numbers get a tag of the doctor's own, whose constructor below turns them into text
            **{first: [("!plain", _NOT_TEXT)] for first in "+-.0123456789tTfF"},
        }

    Loader.add_constructor("!plain", lambda _loader, node: _unquoted_scalar(node.value))
    # Compose's own tags, which say how files are merged
    Loader.add_constructor("!override", _construct_override)
    Loader.add_constructor("!reset", lambda _loader, _node: _Reset())
    return Loader


def _unquoted_scalar(text: str) -> str:
    """Return a truth value or a number without quotes as the text that Compose passes on: 0644 becomes 420."""
    is_truth_value = text[0] in "tTfF"
    if is_truth_value:
        return text.lower()
    digits = text.lstrip("+-").lower()
    sign = "-" if text.startswith("-") else ""
    if len(digits) > _MAX_NUMBER_CHARACTERS:
        return text
    is_hex_binary_or_octal = re.fullmatch(r"0(?:x[0-9a-f]+|b[01]+|o?[0-7]+)", digits)
    if is_hex_binary_or_octal:
        base = 0 if digits[1] in "xob" else 8  # with the base 0, int() follows the prefix
        return f"{sign}{int(digits, base)}"
    if digits.isdigit() and not digits.startswith("0"):
        return f"{sign}{digits}"
    return _float_text(text, sign, digits)


def _float_text(text: str, sign: str, digits: str) -> str:
    """Return a float in its shortest decimal form: 1.50 becomes 1.5. ``text`` consists of ``sign`` and ``digits``.

    A very small or very large number, which would need an exponent, stays as it is written.
    """
    value = float(digits)
    is_written_without_exponent = value == 0 or 1e-4 <= value < 1e21  # noqa: PLR2004
    if not is_written_without_exponent:
        return text
    return f"{sign}{Decimal(repr(value)).normalize():f}"


def _construct_override(loader: Any, node: Any) -> Any:  # noqa: ANN401 - of a library imported late
    """Build the value of a YAML node with the tag ``!override``, in a type that marks it as a replacement."""
    if type(node).__name__ == "MappingNode":
        return _OverrideMapping(loader.construct_mapping(node, deep=True))
    if type(node).__name__ == "SequenceNode":
        return _OverrideList(loader.construct_sequence(node, deep=True))
    return loader.construct_scalar(node)


class _OverrideMapping(dict[str, Any]):
    """A mapping that replaces the value of an earlier file (``!override``)."""


class _OverrideList(list[Any]):
    """A list that replaces the value of an earlier file (``!override``)."""


class _Reset(_OverrideList):
    """A marker that removes the value of an earlier file (``!reset``)."""


def _merge(base: dict[str, Any], later: dict[str, Any], depth: int = 0, *, nulls: bool = False) -> dict[str, Any]:
    """Return a part of a Compose file with the same part of a later file merged into it.

    ``!reset`` removes a key. A key without a value keeps the earlier value, unless it is the command or ``nulls`` is
    set: in ``environment``, a name without a value has a meaning of its own.

    ``depth`` is the nesting of this part in the document, which is limited.
    """
    merged = dict(base)
    for key, value in later.items():
        keeps_earlier_value = value is None and key in merged and key not in _COMMAND_KEYS and not nulls
        if isinstance(value, _Reset):
            merged.pop(key, None)
        elif not keeps_earlier_value:
            merged[key] = _merge_value(key, merged.get(key), value, depth)
    return merged


def _merge_value(key: str, earlier: object, later: object, depth: int) -> object:
    """Return the value of a key that a later file sets. ``earlier`` is ``None`` if no file has set it before.

    Mappings are merged by key, and lists are appended. A scalar, a command and a value with ``!override`` replace the
    earlier value.
    """
    # the two `_Override` classes are values with the tag `!override`
    if isinstance(later, _OverrideList):
        return later
    earlier, later = _in_same_form(key, earlier, later)
    if isinstance(later, _OverrideMapping):
        return later
    if isinstance(earlier, dict) and isinstance(later, dict) and depth < _MAX_MERGE_DEPTH:
        # in `environment`, a name without a value has a meaning of its own, so it replaces the earlier value
        return _merge(earlier, later, depth + 1, nulls=key == "environment")
    if isinstance(earlier, list) and isinstance(later, list) and key not in _COMMAND_KEYS:
        return [*earlier, *later]
    return later


def _in_same_form(key: str, earlier: object, later: object) -> tuple[object, object]:
    """Return two values of a key in the same form, so that they can be merged.

    ``environment`` and ``labels`` can be a mapping or a list of NAME=VALUE, and become mappings. ``env_file`` can be
    one file or a list, and becomes a list.
    """
    if key in _PAIR_KEYS:
        return _as_mapping(earlier), _as_mapping(later)
    if key == "env_file" and earlier is not None:
        return _as_list(earlier), _as_list(later)
    return earlier, later


def _as_mapping(value: Any) -> Any:  # noqa: ANN401 - of YAML
    """Convert a list of NAME=VALUE to the equivalent mapping."""
    if not isinstance(value, list):
        return value
    pairs = (_as_text(entry).partition("=") for entry in value)
    return {name: text if equals else None for name, equals, text in pairs}


def _as_text(value: object) -> str:
    if isinstance(value, dict | list):
        raise ValueError("several values instead of one")  # noqa: TRY004 - parse shows its text
    return "" if value is None else str(value)


def _as_list(value: object) -> list[Any]:
    """Return a list as it is, a single value in a list, and an empty list for a missing or empty value."""
    if isinstance(value, list):
        return value
    return [] if value in (None, "") else [value]


def _count_values(value: object, sizes: dict[int, int]) -> int:
    """Count the nested values with all aliases expanded. A cycle exceeds the limit."""
    if not isinstance(value, dict | list):
        return 1
    if id(value) not in sizes:
        sizes[id(value)] = _MAX_VALUES
        inner = value.values() if isinstance(value, dict) else value
        sizes[id(value)] = 1 + sum(_count_values(member, sizes) for member in inner)
    return sizes[id(value)]


def _resolve_references(
    document: dict[str, Any], read_file: ReadFile, variables: Mapping[str, str], depth: int
) -> dict[str, Any]:
    """Merge a file with those that it includes and extends.

    A reference to a file that cannot be read stays in the result, which shows that the project is incomplete.
    """
    unread_includes: list[Any] = []
    included: dict[str, Any] = {}
    for entry in _as_list(document.get("include")):
        content = _load_include(entry, read_file, variables, depth)
        if content is None:
            unread_includes.append(entry)
        else:
            unread_includes += _as_list(content.get("include"))
            included = _merge(included, content)
    merged = _merge(included, document)
    if unread_includes:
        merged["include"] = unread_includes
    else:
        merged.pop("include", None)
    merged["services"] = _resolve_extends(merged.get("services") or {}, read_file, variables, depth)
    return merged


def _load_include(
    entry: object, read_file: ReadFile, variables: Mapping[str, str], depth: int
) -> dict[str, Any] | None:
    """Load the files of one entry of ``include``; return ``None`` if one of them cannot be read.

    An included project has its own directory, by default that of its first file, and its own environment files, by
    default ``.env`` in that directory.
    """
    include = entry if isinstance(entry, dict) else {"path": entry}
    paths = [_as_text(path) for path in _as_list(include.get("path"))]
    folder_of_first_file = PurePosixPath(*paths[:1]).parent
    folder = PurePosixPath(_as_text(include.get("project_directory")) or folder_of_first_file)
    env_files = [_as_text(path) for path in _as_list(include.get("env_file"))] or [str(folder / ".env")]
    own_variables = _further_variables(env_files, read_file, variables)
    return _load_referenced(paths, folder, read_file, variables, depth, own_variables)


def _further_variables(env_files: list[str], read_file: ReadFile, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that the ``env_files`` add to ``variables``. Those that are set already take precedence."""
    templates: dict[str, str] = {}
    for path in env_files:
        content = read_file(path) or b""
        templates |= templates_of(content.decode("utf-8", "replace"))
    return {name: value for name, value in values_of(templates, variables).items() if name not in variables}


def _load_referenced(
    paths: Iterable[str],
    folder: PurePosixPath,
    read_file: ReadFile,
    variables: Mapping[str, str],
    depth: int,
    own_variables: Mapping[str, str] | None = None,
) -> dict[str, Any] | None:
    """Load and merge the files that an ``include`` or an ``extends`` names.

    Paths in these files are relative to ``folder``; in the result they are relative to the project. ``own_variables``
    apply only to these files, so they are replaced at once. Return ``None`` if a file is missing or nested too deeply.

    ``variables`` are those of the whole project. They are needed for the references that these files have in turn.
    """
    document: dict[str, Any] = {}
    for path in paths:
        content = read_file(path) if depth < _MAX_DEPTH else None
        if content is None:
            return None
        document = _merge(document, _load(content, path))
    if own_variables:
        for key in ("services", *_SOURCE_KEYS, "volumes"):
            if key in document:
                document[key] = _with_values(document[key], own_variables)

    def read_in_folder(path: str) -> bytes | None:
        return read_file(_rebase_path(path, folder))

    document = _resolve_references(document, read_in_folder, variables, depth + 1)
    return _rebase_document(document, folder)


def _rebase_document(document: dict[str, Any], folder: PurePosixPath) -> dict[str, Any]:
    """Prefix the relative paths of all services, configs and secrets with a folder."""
    services = document.get("services") or {}
    rebased = dict(document)
    rebased["services"] = {name: _rebase_service(service or {}, folder) for name, service in services.items()}
    for key in _SOURCE_KEYS:
        if sources := document.get(key):
            rebased[key] = {name: _rebase_key(source, "file", folder) for name, source in sources.items()}
    return rebased


def _with_values(value: Any, variables: Mapping[str, str]) -> Any:  # noqa: ANN401 - of YAML
    """Replace variables in all texts of a part of a file."""
    if _count_values(value, {}) > _MAX_VALUES:
        raise ValueError(f"a part with more than {_MAX_VALUES:,} values")

    def replaced(part: Any) -> Any:  # noqa: ANN401 - of YAML
        if isinstance(part, dict):
            return type(part)({name: replaced(inner) for name, inner in part.items()})
        if isinstance(part, list):
            return type(part)(replaced(inner) for inner in part)
        return with_values(part, variables) if isinstance(part, str) else part

    return replaced(value)


def _rebase_path(path: str, folder: PurePosixPath) -> str:
    """Prefix a relative path with a folder. A path that begins with a variable is assumed to be absolute."""
    return path if path.startswith(("/", "~", "$")) else f"./{folder / path}"


def _rebase_key(value: Any, key: str, folder: PurePosixPath) -> Any:  # noqa: ANN401 - of YAML
    """Prefix the relative path under one key of a mapping with a folder. Return any other value unchanged."""
    if not isinstance(value, dict) or not isinstance(value.get(key), str):
        return value
    return {**value, key: _rebase_path(value[key], folder)}


def _rebase_service(service: dict[str, Any], folder: PurePosixPath) -> dict[str, Any]:
    """Prefix the relative paths of a service with a folder."""

    def rebase_volume(volume: Any) -> Any:  # noqa: ANN401 - of YAML
        # a named volume has no path
        if isinstance(volume, dict):
            return volume if volume.get("type") == "volume" else _rebase_key(volume, "source", folder)
        is_relative_path = isinstance(volume, str) and volume.startswith(".")
        return _rebase_path(volume, folder) if is_relative_path else volume

    def rebase_env_file(file: Any) -> Any:  # noqa: ANN401 - of YAML
        return _rebase_key(file, "path", folder) if isinstance(file, dict) else _rebase_path(_as_text(file), folder)

    env_files = [rebase_env_file(file) for file in _as_list(service.get("env_file"))]
    volumes = [rebase_volume(volume) for volume in _as_list(service.get("volumes"))]
    return {**service, "volumes": volumes, "env_file": env_files}


def _resolve_extends(
    services: dict[str, Any], read_file: ReadFile, variables: Mapping[str, str], depth: int
) -> dict[str, Any]:
    """Merge each service with the base service that it extends, of the same file or of another.

    A service whose base cannot be found keeps its key ``extends``, which shows that the project is incomplete.

    Two counters stop endless references: ``depth`` counts the files that refer to each other, and ``level`` the
    services that extend each other within this file.
    """

    def find_base(extends: object, level: int) -> Any:  # noqa: ANN401 - of YAML
        """Return the resolved service that a value of ``extends`` names, or ``None``."""
        reference = extends if isinstance(extends, dict) else {"service": extends}
        base_name = reference.get("service")
        if not isinstance(base_name, str) or level > _MAX_DEPTH:
            return None
        if not reference.get("file"):
            return resolve(base_name, level + 1) if base_name in services else None
        return _services_in_file(_as_text(reference["file"]), read_file, variables, depth + 1).get(base_name)

    def resolve(name: str, level: int) -> dict[str, Any]:
        service = services.get(name) or {}
        base = find_base(service.get("extends"), level)
        return dict(service) if base is None else _extend(base, service)

    return {name: resolve(name, level=0) for name in services}


def _services_in_file(path: str, read_file: ReadFile, variables: Mapping[str, str], depth: int) -> dict[str, Any]:
    """Return the services that another Compose file defines, by name; none if the file cannot be read."""
    document = _load_referenced([path], PurePosixPath(path).parent, read_file, variables, depth) or {}
    return document.get("services") or {}


def _extend(base: dict[str, Any], service: dict[str, Any]) -> dict[str, Any]:
    """Return a service with the settings that it inherits from its ``base``. Dependencies are not inherited."""
    inherited = {key: value for key, value in base.items() if key not in {"depends_on", "links", "extends"}}
    overrides = {key: value for key, value in service.items() if key != "extends"}
    return _merge(inherited, overrides, depth=1)


def _project(name: str, document: dict[str, Any], expand: _Expand) -> Project:
    """Convert the merged YAML of all files to a project. ``expand`` replaces the variables in a value."""
    definitions = document.get("services") or {}
    services = _services(definitions, expand, _source_files(document, expand))
    volume_definitions = document.get("volumes") or {}
    volumes = {str(key): _volume(str(key), volume or {}, expand) for key, volume in volume_definitions.items()}
    # these two keys remain only where they could not be resolved
    is_incomplete = "include" in document or any("extends" in (service or {}) for service in definitions.values())
    return Project(name or None, services, volumes, is_whole=not is_incomplete)


def _source_files(document: dict[str, Any], expand: _Expand) -> dict[str, str]:
    """Return the path of each of the project's ``configs`` and ``secrets`` that is a file, by its name."""
    sources: list[tuple[object, object]] = []
    for key in _SOURCE_KEYS:
        sources += (document.get(key) or {}).items()
    return {
        str(name): expand(source["file"]) for name, source in sources if isinstance(source, dict) and source.get("file")
    }


def _services(
    definitions: dict[str, Any], expand: _Expand, source_files: Mapping[str, str]
) -> tuple[ComposeService, ...]:
    """Convert the services of a project, with the host names and the mounts that they get from each other."""
    # YAML aliases can expand a small file to a huge structure
    if _count_values(definitions, {}) > _MAX_VALUES:
        raise ValueError(f"services with more than {_MAX_VALUES:,} values")
    definitions = {name: definition or {} for name, definition in definitions.items()}
    services = {name: _service(str(name), definition, expand, source_files) for name, definition in definitions.items()}
    extra_hosts: list[tuple[str, str]] = []
    for definition in definitions.values():
        extra_hosts += _extra_hosts(definition, expand)
    services = {name: _with_extra_names(service, extra_hosts) for name, service in services.items()}
    return tuple(
        _with_volumes_from(services, service, definitions[name].get("volumes_from"))
        for name, service in services.items()
    )


def _with_extra_names(service: ComposeService, extra_hosts: list[tuple[str, str]]) -> ComposeService:
    """Add to the names of a service each host that an entry of /etc/hosts points to the service's address."""
    further_names = {host for host, address in extra_hosts if address in service.names}
    return replace(service, names=service.names | further_names)


def _with_volumes_from(
    services: Mapping[str, ComposeService], service: ComposeService, volumes_from: object
) -> ComposeService:
    """Return a service with the mounts of the services in its ``volumes_from``. Its own mounts take precedence."""
    if not _as_list(volumes_from):
        return service
    mounts = {mount.target: mount for mount in service.mounts}
    for entry in _as_list(volumes_from):
        # an entry is SERVICE[:MODE] or container:NAME
        first, _, rest = _as_text(entry).partition(":")
        if first in services:
            for mount in services[first].mounts:
                mounts.setdefault(mount.target, mount)
        elif first == "container":
            # the mounts of a container outside the project are unknown, and can cover any path
            root = PurePosixPath("/")
            mounts.setdefault(root, Mount(rest, root, is_volume=True))
    return replace(service, mounts=tuple(mounts.values()))


def _volume(key: str, volume: Mapping[str, Any], expand: _Expand) -> Volume:
    """Convert the definition of a named volume. An external volume without a name has its key as its name."""
    driver_options = volume.get("driver_opts") or {}
    mount_options = expand(driver_options.get("o")).split(",")
    is_bind_mount = "bind" in mount_options or "rbind" in mount_options
    external = volume.get("external")
    external_name = external.get("name") if isinstance(external, dict) else None
    name = volume.get("name") or external_name
    if not name and external not in (None, "false"):
        name = key
    docker_name = expand(name)
    device = expand(driver_options.get("device")) if is_bind_mount else ""
    return Volume(docker_name or None, device or None)


def _source_mounts(service: Mapping[str, Any], expand: _Expand, source_files: Mapping[str, str]) -> Iterator[Mount]:
    """Yield the files that a service mounts by the names of configs and secrets."""
    for key, default_folder in (("configs", "/"), ("secrets", "/run/secrets/")):
        for entry in _as_list(service.get(key)):
            name = expand(entry.get("source")) if isinstance(entry, dict) else expand(entry)
            target = expand(entry.get("target")) if isinstance(entry, dict) else ""
            if name in source_files:
                file = source_files[name]
                source = file if file.startswith((".", "/", "~")) else f"./{file}"
                yield Mount(source, PurePosixPath(default_folder) / (target or name), is_volume=False)


def _service(name: str, service: Mapping[str, Any], expand: _Expand, source_files: Mapping[str, str]) -> ComposeService:
    """Convert the YAML of one service. ``source_files`` are the paths of the project's configs and secrets."""
    environment_values = (_as_mapping(service.get("environment")) or {}).values()
    command = _command(service, expand)
    mounts = _mounts(service, expand, source_files)
    return ComposeService(
        name=name,
        image=expand(service.get("image")),
        mounts=mounts,
        ports=tuple(dict.fromkeys(_published_ports(service, expand))),
        names=_host_names(name, service, expand),
        directory=expand(service.get("working_dir")),
        # the command, as separate arguments
        words=command,
        values=tuple(_expand_or_empty(value, expand) for value in environment_values),
        env_files=tuple(_env_file(entry, expand) for entry in _as_list(service.get("env_file"))),
        host_network=expand(service.get("network_mode")) == "host",
        # names and values as written, without interpolation; `values` above has the interpolated values
        environment=tuple(_variables(service)),
        labels=tuple(_labels(service, expand)),
        exposed=frozenset(_container_ports(service, expand)),
    )


def _command(service: Mapping[str, Any], expand: _Expand) -> tuple[str, ...]:
    """Return the entry point and the command of a service as one list of arguments."""
    arguments: list[str] = []
    for key in _COMMAND_KEYS:
        written = service.get(key)
        if isinstance(written, list):
            arguments += [_expand_or_empty(argument, expand) for argument in written]
        else:
            arguments += split(_expand_or_empty(written, expand))
    return tuple(arguments)


def _mounts(service: Mapping[str, Any], expand: _Expand, source_files: Mapping[str, str]) -> tuple[Mount, ...]:
    """Return the volumes, configs and secrets of a service. Of several at the same target, the last one wins."""
    mounts: list[Mount] = []
    for entry in _as_list(service.get("volumes")):
        mounts += _mount(entry, expand)
    mounts += _source_mounts(service, expand, source_files)
    by_target = {mount.target: mount for mount in mounts}
    return tuple(by_target.values())


def _host_names(name: str, service: Mapping[str, Any], expand: _Expand) -> frozenset[str]:
    """Return the names and the fixed addresses by which other containers can reach a service."""
    explicit_names = (expand(service.get(key)) for key in ("container_name", "hostname"))
    return frozenset({name, *filter(None, explicit_names)}) | _aliases(service.get("networks"), expand)


def _env_file(entry: object, expand: _Expand) -> EnvFile:
    if isinstance(entry, dict):
        return EnvFile(expand(entry.get("path")), is_raw=expand(entry.get("format")) == "raw")
    return EnvFile(expand(entry))


def _labels(service: Mapping[str, Any], expand: _Expand) -> Iterator[tuple[str, str]]:
    """Yield the name and the value of each label of a service, then of those under ``deploy``."""
    deploy = service.get("deploy") or {}
    for labels in (service.get("labels"), deploy.get("labels")):
        for name, value in (_as_mapping(labels) or {}).items():
            yield str(name), _expand_or_empty(value, expand)


def _container_ports(service: Mapping[str, Any], expand: _Expand) -> Iterator[int]:
    """Yield the ports inside the container that a service publishes or exposes."""
    for entry in (*_as_list(service.get("ports")), *_as_list(service.get("expose"))):
        port = _port_fields(entry, expand)
        yield from _port_range(port["target"])


def _variables(service: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the variables that a service sets; one without a value is passed on from the project."""
    if service.get("hostname"):
        yield "HOSTNAME", _as_text(service["hostname"])
    for name, value in (_as_mapping(service.get("environment")) or {}).items():
        yield str(name), f"${{{name}}}" if value is None else _as_text(value)


def _expand_or_empty(value: object, expand: _Expand) -> str:
    """Interpolate a word that might name a directory; empty on failure, as a variable may be set elsewhere."""
    try:
        return expand(value)
    except ValueError:
        return ""


def _aliases(networks: object, expand: _Expand) -> frozenset[str]:
    """Return the aliases and the fixed addresses of a service in all its networks."""
    if not isinstance(networks, dict):
        return frozenset()
    names: set[str] = set()
    for network in networks.values():
        if isinstance(network, dict):
            names.update(map(expand, network.get("aliases") or ()))
            names.update(_expand_or_empty(network.get(key), expand) for key in ("ipv4_address", "ipv6_address"))
    return frozenset(names - {""})


def _extra_hosts(service: Mapping[str, Any], expand: _Expand) -> Iterator[tuple[str, str]]:
    """Yield each host name that a service adds to its /etc/hosts, with the address."""
    written = service.get("extra_hosts")
    entries = (
        [f"{host}={address}" for host, address in written.items()] if isinstance(written, dict) else _as_list(written)
    )
    for entry in entries:
        text = _expand_or_empty(entry, expand)
        host, _, address = text.partition("=" if "=" in text else ":")
        yield host, address.strip("[]")


def _mount(written: object, expand: _Expand) -> Iterator[Mount]:
    """Yield the mount of an entry of ``volumes``, which is a mapping or ``SOURCE:TARGET[:MODE]``.

    Yield nothing for an anonymous volume, which cannot be located, and for other types such as tmpfs.
    """
    if isinstance(written, dict):
        source, target, kind = (expand(written.get(key)) for key in ("source", "target", "type"))
        source = source or expand(written.get("src"))
        target = target or expand(written.get("dst")) or expand(written.get("destination"))
        if source and target and kind in {"bind", "volume", ""}:
            yield Mount(source, PurePosixPath(target), is_volume=kind == "volume")
        return
    source, colon, rest = expand(written).partition(":")
    if colon:
        target, _, _ = rest.partition(":")
        is_path = source.startswith((".", "/", "~"))
        yield Mount(source, PurePosixPath(target), is_volume=not is_path)


def _port_fields(written: Any, expand: _Expand) -> dict[str, str]:  # noqa: ANN401 - of YAML
    """Return the parts of a port: its host, and where it is published, by the names of the long form."""
    if isinstance(written, dict):
        return {key: expand(written.get(key)) for key in ("host_ip", "published", "target", "protocol")}
    match = _PORT.fullmatch(expand(written))
    if match is None:
        raise ValueError("an invalid port (use [[HOST:]PUBLISHED:]PORT)")
    return {name: value or "" for name, value in match.groupdict().items()}


def _published_ports(service: Mapping[str, Any], expand: _Expand) -> Iterator[tuple[int, str, int]]:
    """Yield the container port, the host address and the host port of each TCP port that a service publishes."""
    for entry in _as_list(service.get("ports")):
        port = _port_fields(entry, expand)
        if port["protocol"] in {"", "tcp"} and port["published"]:
            for inside, outside in zip(_port_range(port["target"]), _port_range(port["published"]), strict=False):
                yield inside, port["host_ip"].strip("[]"), outside


def _port_range(text: str) -> range:
    first, _, last = text.partition("-")
    ports = range(int(first), int(last or first) + 1)
    if len(ports) > _MAX_PORTS_IN_RANGE:
        raise ValueError(f"a range of more than {_MAX_PORTS_IN_RANGE} ports")
    return ports
