"""Configuration of the nats command line: saved contexts and environment variables.

The names come from its source (natscli ``main.go``, jsm.go ``natscontext``): NATS_URL, NATS_USER (a token, if the
password is unset), NATS_PASSWORD, NATS_TOKEN, NATS_CREDS, NATS_NKEY, NATS_CERT, NATS_KEY, NATS_CA and NATS_CONTEXT. The
precedence of credentials is also the same: user, creds, nkey, token.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.errors import InputError
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.files.reading import list_directory, read_text
from symphony_doctor.sources.nats.credentials import Credentials, Tls, checked_tls, creds_file, nkey_file

_LIMIT = 1024 * 1024
_MAX_CONTEXTS = 1000
_NSC_SECONDS = 10

_VARIABLES = {
    "url": "NATS_URL",
    "user": "NATS_USER",
    "password": "NATS_PASSWORD",
    "token": "NATS_TOKEN",
    "creds": "NATS_CREDS",
    "nkey": "NATS_NKEY",
    "ca": "NATS_CA",
    "cert": "NATS_CERT",
    "key": "NATS_KEY",
}
_WHO = frozenset({"user", "password", "token", "creds", "nkey"})


class Context(Struct, frozen=True):
    """The servers, credentials and TLS files for a connection. ``credentials`` is ``None`` if none are configured."""

    servers: tuple[str, ...]
    credentials: Credentials | None
    tls: Tls


class Settings(msgspec.Struct):
    """The settings of a context or of the environment. An empty string means unset."""

    url: str = ""
    creds: str = ""
    user: str = ""
    password: str = ""
    token: str = ""
    nkey: str = ""
    ca: str = ""
    cert: str = ""
    key: str = ""
    nsc: str = ""
    inbox_prefix: str = ""

    def __repr__(self) -> str:
        """Hide the values, which may include a password."""
        return "Settings()"


class NatsEnvironment(Struct, frozen=True):
    """The settings from the environment, with the name of the variable or context that each came from."""

    context: Context
    servers_from: str
    credentials_from: str


def read_nats_environment(
    environment: Mapping[str, str], context: str, *, who_is_given: bool = False
) -> NatsEnvironment:
    """Merge the variables over the saved ``context``, which may be empty. Raises ``InputError``.

    Credentials in variables replace those of the context as a whole, because a mix would not be valid. With
    ``who_is_given``, the command line has credentials, and those of both sources are ignored.
    """
    own = Settings(**{field: environment.get(name, "").strip() for field, name in _VARIABLES.items()})
    saved = _saved(context, environment, "NATS_CONTEXT") if context else Settings()
    who = next((field for field in ("user", "creds", "nkey", "token") if getattr(own, field)), "")
    not_of_context = _WHO if who or who_is_given else frozenset()
    joined = {field: getattr(saved, field) for field in _VARIABLES if field not in not_of_context}
    joined["inbox_prefix"] = saved.inbox_prefix
    not_of_variables = _WHO if who_is_given else frozenset()
    joined |= {
        field: getattr(own, field) for field in _VARIABLES if getattr(own, field) and field not in not_of_variables
    }
    variable = _VARIABLES.get(who, "")
    name = f"context {context}"
    said_tls = "NATS_CA, NATS_CERT or NATS_KEY" if own.ca or own.cert or own.key else name
    found = _understood(Settings(**joined), variable or name, said_tls, f"the user of {variable}" if variable else name)
    return NatsEnvironment(found, _VARIABLES["url"] if own.url else name, variable or name)


def nats_context(name: str, environment: Mapping[str, str], option: str = "--context") -> Context:
    """Read a saved context, ``nats/context/NAME.json`` below the user's configuration folder; raise ``InputError``."""
    said_it = f"{option} {name}"
    context = _understood(_saved(name, environment, option), said_it, said_it, f"context {name}")
    # a context without credentials means an anonymous login
    return replace(context, credentials=context.credentials or Credentials(label=f"context {name}", tls=context.tls))


def selected_context(environment: Mapping[str, str]) -> str:
    """Return the name that ``nats context select`` wrote, or an empty string."""
    if not environment.get("XDG_CONFIG_HOME") and not environment.get("HOME"):
        return ""
    found = read_text(_folder(environment) / "context.txt", _LIMIT)
    return found.value.decode("utf-8", "replace").strip() if isinstance(found, Seen) else ""


def saved_contexts(environment: Mapping[str, str]) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """Return the saved contexts that can be read, by name, each with its servers."""
    found = []
    listed = list_directory(_folder(environment) / "context", _MAX_CONTEXTS)
    for file in listed.value if isinstance(listed, Seen) else ():
        name = file.removesuffix(".json")
        try:
            url = _saved(name, environment, "context", looks_up=False).url if name != file else ""
        except InputError:
            continue
        found.append((name, tuple(each.strip() for each in url.split(",") if each.strip())))
    return tuple(found)


def _understood(settings: Settings, option: str, said_tls: str, label: str) -> Context:
    """Validate the files in ``settings``. Raises ``InputError``, which names ``option``, ``said_tls`` or the file."""
    # as in the nats command line, a certificate or a key alone is ignored
    certificate, key = (settings.cert, settings.key) if settings.cert and settings.key else ("", "")
    tls = checked_tls(_path(settings.ca), _path(certificate), _path(key), said_tls)
    servers = tuple(url.strip() for url in settings.url.split(",") if url.strip())
    credentials = _credentials(settings, option, label, tls)
    if credentials is not None:
        credentials = replace(credentials, inbox_prefix=settings.inbox_prefix.removesuffix("."))
    return Context(servers, credentials, tls)


def _path(written: str) -> Path | None:
    return Path(written).expanduser() if written else None


def _credentials(settings: Settings, option: str, label: str, tls: Tls) -> Credentials | None:
    if settings.user and settings.password:
        return Credentials(user=settings.user, password=settings.password, label=label, tls=tls)
    if settings.user:
        return Credentials(token=settings.user, label=label, tls=tls)
    if settings.creds:
        return replace(creds_file(Path(settings.creds).expanduser(), option), tls=tls)
    if settings.nkey:
        return replace(nkey_file(Path(settings.nkey).expanduser(), option), tls=tls)
    return Credentials(token=settings.token, label=label, tls=tls) if settings.token else None


def _folder(environment: Mapping[str, str]) -> Path:
    base = Path(environment.get("XDG_CONFIG_HOME") or Path(environment.get("HOME", "/")) / ".config")
    return base / "nats"


def _saved(name: str, environment: Mapping[str, str], option: str, *, looks_up: bool = True) -> Settings:
    if "/" in name or name in {"", ".", ".."}:
        raise InputError(f"{option}: {name!r} is not a valid context name; `nats context ls` lists all contexts")
    path = _folder(environment) / "context" / f"{name}.json"
    found = read_text(path, _LIMIT)
    if isinstance(found, Missing):
        raise InputError(f"{option} {name}: {found.why}; `nats context ls` lists all contexts")
    try:
        settings = msgspec.json.decode(found.value, type=Settings)
    except (*NOT_JSON, ValueError):
        raise InputError(
            f"{option} {name}: {path} is not a context of the nats command line. Expected a JSON object"
        ) from None
    return _looked_up(settings, environment, f"{option} {name}") if looks_up and settings.nsc else settings


class _Operator(msgspec.Struct):
    service: tuple[str, ...] | None = ()


class _Profile(msgspec.Struct):
    user_creds: str = ""
    operator: _Operator = msgspec.field(default_factory=_Operator)


def _looked_up(settings: Settings, environment: Mapping[str, str], option: str) -> Settings:
    """Take credentials and servers that a context lacks from nsc, as the nats command line does."""
    command = ("nsc", "generate", "profile", settings.nsc)
    program = shutil.which("nsc", path=environment.get("PATH"))
    if program is None:
        raise InputError(f"{option}: cannot resolve {settings.nsc}, because nsc is not installed")
    try:
        done = subprocess.run(
            (program, *command[1:]),
            capture_output=True,
            timeout=_NSC_SECONDS,
            check=True,
            env=child_environment(environment),
            stdin=subprocess.DEVNULL,
        )
        profile = msgspec.json.decode(done.stdout, type=_Profile)
    except (OSError, subprocess.SubprocessError, *NOT_JSON, ValueError):
        raise InputError(
            f"{option}: cannot resolve {settings.nsc}. Run `{shell_line(*command)}` to see the reason"
        ) from None
    settings.creds = settings.creds or profile.user_creds
    settings.url = settings.url or ",".join(profile.operator.service or ())
    return settings
