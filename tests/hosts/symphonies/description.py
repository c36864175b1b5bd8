"""The ways in which Symphonies can differ. The defaults are a plain one, which leaves every option to nats.config."""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace
from typing import Any

from symphony_doctor.lab.buckets import EXTENSION_BUCKETS, SYSTEM_BUCKETS

MEGABYTE = 2**20
GIGABYTE = 2**30
DOCUMENTED_BUCKETS = tuple(f"symphony_{name}" for name in SYSTEM_BUCKETS)

PLAIN_FILE = {
    "server_name": "{host}",
    "host": "0.0.0.0",  # noqa: S104 - in a network namespace of its own
    "port": "{port}",
    "websocket.port": "{websocket_port}",
    "websocket.no_tls": True,
    "jetstream.store_dir": "{data}/storage",
    "jetstream.max_mem": 256 * MEGABYTE,
    "jetstream.max_file": GIGABYTE,
    "cluster.name": "symphony-cluster",
    "cluster.listen": "0.0.0.0:{route_port}",
    "cluster.routes": "{routes}",
    "operator": "{operator_jwt}",
    "system_account": "{system_key}",
    "resolver.type": "full",
    "resolver.dir": "{data}/accounts",
    "resolver.interval": "2m",
    "resolver.timeout": "1.9s",
    "resolver_preload.{system_key}": "{system_jwt}",
    "resolver_preload.{symphony_key}": "{symphony_jwt}",
}

TLS_FILES = {
    "tls.cert_file": "{configuration}/tls/server.pem",
    "tls.key_file": "{configuration}/tls/server-key.pem",
    "tls.ca_file": "{configuration}/tls/ca.pem",
}

PLAIN_PLACES = {
    "ui_port": "network.uiport",
    "operator_jwt": "identity.operator.jwt",
    "operator_seed": "identity.operator.seed",
    "operator_signing_seed": "identity.operator.signing_seed",
    "symphony_jwt": "identity.symphony.jwt",
    "symphony_seed": "identity.symphony.seed",
    "symphony_signing_seed": "identity.symphony.signing_seeds.0",
    "location": "storage.location",
    "salt": "storage.salt",
}


@dataclass(frozen=True)
class Response:
    status: int
    body: str

    @classmethod
    def of(cls, document: dict[str, Any], status: int = 200) -> Response:
        return cls(status, json.dumps(document))


PLAIN_RESPONSES = {
    "ping": Response.of({"message": "pong"}),
    "health": Response.of({"status": "ok", "components": {"nats": "ok", "messaging": "ok"}, "version": "1.4.9"}),
    "ready": Response.of({"status": "ready"}),
    "symphonyinfo": Response.of({"name": "Cirata Symphony", "version": "1.4.9"}),
    "other": Response.of({"error": "not found"}, 404),
    "cluster.info": Response.of({"replicas": 3}),
}


@dataclass(frozen=True)
class Symphony:
    """A program, and how it is installed on three hosts.

    Options have their dotted keys of nats.config. ``files.placeholders`` has the names that may stand in braces. The
    program knows those that are in ``ownOptions`` of tests/support/symphony/options.go.
    """

    file: dict[str, Any] = field(default_factory=PLAIN_FILE.copy)
    """the options in nats.config"""
    program: dict[str, Any] = field(default_factory=dict)
    """the options that the program sets, whatever nats.config has"""
    loading: str = "fields"
    """How the program sets them:

    - fields: It calls ProcessConfigFile, and assigns fields. A resolver block then needs its ``dir``.
    - string: It completes the parsed file, and calls ProcessConfigString.
    - temporary, generated: It loads the completed text from a file that it deletes, or keeps in the data directory.
    - wrapper: It loads a file of its own, which includes nats.config.
    - include: nats.config includes a file that the program writes at each start.
    """
    reload: str = "program"
    """who handles SIGHUP: the ``program``, the ``server``, which lacks the program's options, or it is ``ignored``"""
    has_route_password: bool = False
    """whether the program gives the routes a password"""

    executable: str = "/usr/local/bin/symphony"
    configuration: str = "/etc/symphony"
    data: str = "/var/lib/symphony"
    """the directory with accounts/ and storage/"""
    working_directory: str = "/var/lib/symphony"
    changes_directory: bool = False
    """whether the program then goes to the data directory"""
    found_by: str = "directory argument"
    """or ``file argument``, ``variable``, ``working directory``, ``built in``: how the program finds its files"""
    has_equal_ports: bool = True
    """or else those of the specification's table"""

    places: dict[str, str] = field(default_factory=PLAIN_PLACES.copy)
    """the dotted key in symphony.config for each role of ``files.symphony_config``; a number is an index of a list"""
    location: str = "{data}"
    """the data directory as symphony.config has it"""
    seed_form: str = "plain"
    """or ``decorated``, ``base64``, ``hex``, ``encrypted``, or ``file`` for the path of a file with the seed"""

    log_format: str = "text"
    """or ``json``, or ``plain`` for the default of Go's slog"""
    server_log: str = "forwarded"
    """or only its ``warnings`` are forwarded, or the server has its ``own`` logger, which alone uses ``logfile``"""
    responses: dict[str, Response] = field(default_factory=PLAIN_RESPONSES.copy)
    """by the endpoint below /api/v1; also for ``other`` paths, and for the service ``cluster.info``"""

    buckets: tuple[str, ...] = DOCUMENTED_BUCKETS
    """those that the program creates at each start"""
    empty_buckets: tuple[str, ...] = ()
    """those of them that have no key yet"""
    other_streams: tuple[str, ...] = ()
    """further ones of the Symphony account, by their names in ``data.OTHER_STREAMS``"""
    users: int = 2
    user_buckets: tuple[str, ...] = EXTENSION_BUCKETS
    users_with_mirrors: int = 0
    """Without the system account, a replicated memory stream makes the answer of `ok-to-stop` unknown."""

    def with_option(self, key: str, *, file: object = None, program: object = None) -> Symphony:
        """Return this Symphony with other values of an option. It is absent from a place whose value is ``None``."""
        return replace(self, file=_with(self.file, key, file), program=_with(self.program, key, program))

    def option(self, key: str) -> Any:
        """Return the value with which the servers run; ``None`` for their default."""
        return self.program.get(key, self.file.get(key))


def _with(options: dict[str, Any], key: str, value: object) -> dict[str, Any]:
    return {name: setting for name, setting in (options | {key: value}).items() if setting is not None}


STORE_SET_BY_PROGRAM = Symphony().with_option("jetstream.store_dir", program="{data}/storage")
RESOLVER_WITHOUT_DIR = Symphony(loading="string").with_option("resolver.dir", program="{data}/accounts")
