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

from symphony_doctor.common.errors import InputError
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
_CREDENTIAL_FIELDS = frozenset({"user", "password", "token", "creds", "nkey"})


class NatsCliContext(Struct, frozen=True):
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

    context: NatsCliContext
    servers_from: str
    credentials_from: str


def read_nats_environment(
    environment: Mapping[str, str], context: str, *, has_given_credentials: bool = False
) -> NatsEnvironment:
    """Merge the ``NATS_*`` variables over the saved ``context`` of the nats command line. Raises ``InputError``.

    ``context`` is a name, or empty for none. Credentials in variables replace those of the context as a whole, because
    a mix would not be valid. With ``has_given_credentials``, the command line has credentials, and those of both
    sources are ignored.
    """
    from_variables = _settings_in_variables(environment)
    from_context = _read_saved_settings(context, environment, "NATS_CONTEXT") if context else Settings()
    credential_field = _login_field(from_variables)
    merged = _merge_settings(
        from_variables,
        from_context,
        has_credential_variable=bool(credential_field),
        omits_credentials=has_given_credentials,
    )

    # messages name the variable or the context that a setting came from
    context_label = f"context {context}"
    credential_variable = _VARIABLES.get(credential_field, "")
    credentials_from = credential_variable or context_label
    servers_from = _VARIABLES["url"] if from_variables.url else context_label
    has_tls_variable = any((from_variables.ca, from_variables.cert, from_variables.key))
    tls_from = "NATS_CA, NATS_CERT or NATS_KEY" if has_tls_variable else context_label
    user_label = f"the user of {credential_variable}" if credential_variable else context_label
    return NatsEnvironment(_validate(merged, credentials_from, tls_from, user_label), servers_from, credentials_from)


def _settings_in_variables(environment: Mapping[str, str]) -> Settings:
    """Return the values of the ``NATS_*`` variables; an empty string for each that is not set."""
    return Settings(**{field: environment.get(name, "").strip() for field, name in _VARIABLES.items()})


def _login_field(settings: Settings) -> str:
    """Return the name of the setting that decides how to log in, in the order of the nats command line; or no text."""
    fields_in_use = (field for field in ("user", "creds", "nkey", "token") if getattr(settings, field))
    return next(fields_in_use, "")


def _merge_settings(
    from_variables: Settings, from_context: Settings, *, has_credential_variable: bool, omits_credentials: bool
) -> Settings:
    """Take each setting from its variable, or from the context if the variable is empty.

    If a variable has credentials, none come from the context. With ``omits_credentials`` the result has none at all.
    """
    merged = Settings(inbox_prefix=from_context.inbox_prefix)  # it has no variable
    for field in _VARIABLES:
        is_credential = field in _CREDENTIAL_FIELDS
        if is_credential and omits_credentials:
            continue
        value = getattr(from_variables, field)
        may_use_context = not (is_credential and has_credential_variable)
        if not value and may_use_context:
            value = getattr(from_context, field)
        setattr(merged, field, value)
    return merged


def nats_context(name: str, environment: Mapping[str, str], option: str = "--context") -> NatsCliContext:
    """Read a saved context, ``nats/context/NAME.json`` below the user's configuration folder; raise ``InputError``."""
    source = f"{option} {name}"
    user_label = f"context {name}"
    context = _validate(_read_saved_settings(name, environment, option), source, source, user_label)
    # a context without credentials means an anonymous login
    return replace(context, credentials=context.credentials or Credentials(label=user_label, tls=context.tls))


def selected_context(environment: Mapping[str, str]) -> str:
    """Return the name that ``nats context select`` wrote, or an empty string."""
    if not environment.get("XDG_CONFIG_HOME") and not environment.get("HOME"):
        return ""
    content = read_text(_nats_config_folder(environment) / "context.txt", _LIMIT)
    return content.value.decode("utf-8", "replace").strip() if isinstance(content, Seen) else ""


def saved_contexts(environment: Mapping[str, str]) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """Return the name and the server URLs of each saved context of the nats command line.

    A context that cannot be read is omitted. A file that does not end in .json is listed without servers.
    """
    listing = list_directory(_nats_config_folder(environment) / "context", _MAX_CONTEXTS)
    file_names = listing.value if isinstance(listing, Seen) else ()
    contexts = []
    for file_name in file_names:
        name = file_name.removesuffix(".json")
        url = ""
        if file_name.endswith(".json"):
            try:
                url = _read_saved_settings(name, environment, "context", may_run_nsc=False).url
            except InputError:
                continue  # an invalid context is not offered
        contexts.append((name, _split_urls(url)))
    return tuple(contexts)


def _split_urls(urls: str) -> tuple[str, ...]:
    return tuple(url.strip() for url in urls.split(",") if url.strip())


def _validate(settings: Settings, credentials_from: str, tls_from: str, user_label: str) -> NatsCliContext:
    """Check the files that ``settings`` name, and return the settings as a context.

    Raises ``InputError``, which names the file, or its source: ``credentials_from`` or ``tls_from``. ``user_label``
    names a user in reports if its credentials have no file.
    """
    # as in the nats command line, a certificate or a key alone is ignored
    certificate, key = (settings.cert, settings.key) if settings.cert and settings.key else ("", "")
    tls = checked_tls(_path(settings.ca), _path(certificate), _path(key), tls_from)
    credentials = _credentials(settings, credentials_from, user_label, tls)
    if credentials is not None:
        credentials = replace(credentials, inbox_prefix=settings.inbox_prefix.removesuffix("."))
    return NatsCliContext(_split_urls(settings.url), credentials, tls)


def _path(written: str) -> Path | None:
    return Path(written).expanduser() if written else None


def _credentials(settings: Settings, option: str, label: str, tls: Tls) -> Credentials | None:
    """Return the credentials that the nats command line would choose; ``None`` if the settings have none.

    A user without a password is a token. Raises ``InputError`` for an invalid file, and names ``option`` in it.
    """
    if settings.user and settings.password:
        return Credentials(user=settings.user, password=settings.password, label=label, tls=tls)
    if settings.user:
        return Credentials(token=settings.user, label=label, tls=tls)
    if settings.creds:
        return replace(creds_file(Path(settings.creds).expanduser(), option), tls=tls)
    if settings.nkey:
        return replace(nkey_file(Path(settings.nkey).expanduser(), option), tls=tls)
    return Credentials(token=settings.token, label=label, tls=tls) if settings.token else None


def _nats_config_folder(environment: Mapping[str, str]) -> Path:
    base = Path(environment.get("XDG_CONFIG_HOME") or Path(environment.get("HOME", "/")) / ".config")
    return base / "nats"


def _read_saved_settings(
    name: str, environment: Mapping[str, str], option: str, *, may_run_nsc: bool = True
) -> Settings:
    """Read the JSON file of a saved context. If the context refers to a user of nsc, complete it from there.

    Raises ``InputError`` if the name or the file is not valid. The message begins with ``option``.
    """
    if "/" in name or name in {"", ".", ".."}:
        raise InputError(f"{option}: {name!r} is not a valid context name; `nats context ls` lists all contexts")
    path = _nats_config_folder(environment) / "context" / f"{name}.json"
    content = read_text(path, _LIMIT)
    if isinstance(content, Missing):
        raise InputError(f"{option} {name}: {content.why}; `nats context ls` lists all contexts")
    try:
        settings = msgspec.json.decode(content.value, type=Settings)
    except (*NOT_JSON, ValueError):
        raise InputError(
            f"{option} {name}: {path} is not a context of the nats command line. Expected a JSON object"
        ) from None
    if may_run_nsc and settings.nsc:
        return _complete_from_nsc(settings, environment, f"{option} {name}")
    return settings


class _Operator(msgspec.Struct):
    service: tuple[str, ...] | None = ()


class _Profile(msgspec.Struct):
    user_creds: str = ""
    operator: _Operator = msgspec.field(default_factory=_Operator)


def _complete_from_nsc(settings: Settings, environment: Mapping[str, str], option: str) -> Settings:
    """Run nsc to fill in the credentials and the servers that a context lacks, as the nats command line does.

    ``settings`` is changed and returned. Raises ``InputError`` if nsc is not installed, or fails.
    """
    command = ("nsc", "generate", "profile", settings.nsc)
    program = shutil.which("nsc", path=environment.get("PATH"))
    if program is None:
        raise InputError(f"{option}: cannot resolve {settings.nsc}, because nsc is not installed")
    try:
        process = subprocess.run(
            (program, *command[1:]),
            capture_output=True,
            timeout=_NSC_SECONDS,
            check=True,
            env=child_environment(environment),
            stdin=subprocess.DEVNULL,
        )
        profile = msgspec.json.decode(process.stdout, type=_Profile)
    except (OSError, subprocess.SubprocessError, *NOT_JSON, ValueError):
        raise InputError(
            f"{option}: cannot resolve {settings.nsc}. Run `{shell_line(*command)}` to see the reason"
        ) from None
    settings.creds = settings.creds or profile.user_creds
    settings.url = settings.url or ",".join(profile.operator.service or ())
    return settings
