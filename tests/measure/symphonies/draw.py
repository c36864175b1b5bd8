"""The Symphony of a seed."""

from __future__ import annotations

import os
import textwrap
from collections.abc import Mapping
from dataclasses import replace
from random import Random
from typing import Any

from tests.hosts.lab import BALANCER, DOMAIN
from tests.hosts.symphonies.description import DOCUMENTED_BUCKETS, PLAIN_FILE, PLAIN_RESPONSES, Response, Symphony

from .options import FILE, OVERRIDDEN, PROGRAM, options_of

_DIRECTORIES = (
    ("/opt/symphony", "/opt/symphony"),
    ("/etc/symphony", "/var/lib/symphony"),
    ("/etc/cirata/symphony", "/var/lib/cirata/symphony"),
    ("/opt/cirata/symphony/config", "/opt/cirata/symphony/data"),
    ("/home/symphony/.config/symphony", "/home/symphony/.local/share/symphony"),
    ("/var/lib/symphony", "/var/lib/symphony/data"),
    ("/srv/cirata", "/srv/cirata"),
    ("/etc/symphony", "/data/01/cirata"),
)
_EXECUTABLES = ("/usr/local/bin/symphony", "/usr/bin/cirata-symphony", "/opt/cirata/bin/symphony-server")
_PAGE = "<!doctype html><title>Cirata Symphony</title>"


def generator(seed: int, part: str) -> Random:
    """Return the random generator of one part of a seed."""
    return Random(f"{seed} {part}")  # noqa: S311 - repeatable on purpose


def _weighted(random: Random, weights: Mapping[Any, int]) -> Any:
    return random.choices(list(weights), list(weights.values()))[0]


def draw(seed: int) -> Symphony:
    symphony = Symphony(
        **_program(generator(seed, "program")),
        **_installation(generator(seed, "installation")),
        **_contents(generator(seed, "contents")),
        responses=_responses(generator(seed, "responses")),
    )
    symphony = _with_options(symphony, seed)
    return replace(symphony, places=_places(generator(seed, "places"), has_tls="tls.cert_file" in symphony.program))


def _program(random: Random) -> dict[str, Any]:
    loadings = {"fields": 5, "string": 2, "temporary": 1, "generated": 1, "wrapper": 1, "include": 1}
    seed_forms = {"plain": 10, "decorated": 1, "base64": 2, "hex": 1, "encrypted": 2, "file": 1}
    return {
        "loading": _weighted(random, loadings),
        "reload": _weighted(random, {"program": 2, "server": 1, "ignored": 1}),
        "has_route_password": random.random() < 0.15,
        "seed_form": _weighted(random, seed_forms),
        "log_format": random.choice(("text", "json", "plain")),
        "server_log": _weighted(random, {"own": 3, "forwarded": 2, "warnings": 1}),
    }


def _installation(random: Random) -> dict[str, Any]:
    configuration, data = random.choice(_DIRECTORIES)
    found_by = random.choice(("directory argument", "file argument", "variable", "working directory", "built in"))
    working_directory = random.choice((configuration, data, "/"))
    is_relative = data.startswith(configuration) and random.random() < 0.4
    return {
        "executable": random.choice(_EXECUTABLES),
        "configuration": configuration,
        "data": data,
        "location": os.path.relpath(data, configuration) if is_relative else data,
        "found_by": found_by,
        "working_directory": configuration if found_by == "working directory" else working_directory,
        "changes_directory": random.random() < 0.15,
        "has_equal_ports": random.random() < 0.75,
    }


def _contents(random: Random) -> dict[str, Any]:
    """Draw the streams. Symphony may create a bucket only at its first use, but every login needs the roles."""
    roles, *others = DOCUMENTED_BUCKETS
    chance = random.choice((1, 1, 0.6))
    buckets = [bucket for bucket in others if random.random() < chance]
    buckets += [bucket for bucket in ("api_keys", "accounts") if random.random() < 0.7]
    streams = (random.choice(("status", "status in memory")), "bundles", "manifest", "operations")
    users = random.randint(1, 3)
    return {
        "buckets": (roles, *buckets),
        "empty_buckets": tuple(bucket for bucket in buckets if random.random() < 0.3),
        "other_streams": tuple(stream for stream in streams if random.random() < 0.5),
        "users": users,
        "user_buckets": ("ext_catalog", "ext_jobs")[: random.randint(0, 2)],
        "users_with_mirrors": random.choice((0, 1, users)),
    }


def _responses(random: Random) -> dict[str, Response]:
    """Draw the HTTP responses. No field is documented, and not every page calls the two probes public."""
    word = random.choice(("ok", "healthy", "UP"))
    components = random.choice((
        {"components": {"nats": word, "messaging": word}},
        {"checks": [{"name": name, "status": word} for name in ("nats", "messaging")]},
        {"nats": {"connected": True}, "messaging": {"connected": True}},
    ))  # fmt: skip
    version = {"version": random.choice(("1.4.9", "v1.4.9", "1.5.0-rc.2+8f3a1c0"))}
    info = {
        "name": "Cirata Symphony",
        random.choice(("short", "shortName", "short_name")): "Symphony",
        random.choice(("nats", "natsUrl", "nats_address")): random.choice((f"nats://{BALANCER}:4222", BALANCER)),
        "oidc": {"issuer": f"{random.choice(('', 'https://'))}login.{DOMAIN}/realms/symphony"},
    }
    replicas = random.choice(({"replicas": 3}, {"clusterSize": 3, "replicaCount": 3}, {"nodes": 3, "num_replicas": 3}))
    responses = PLAIN_RESPONSES | {
        "health": Response.of({"status": word} | components | version),
        "ready": random.choice((Response.of({"ready": True}), Response.of({"status": word}), Response(200, "OK"))),
        "symphonyinfo": Response.of(info | version),
        "other": random.choice((PLAIN_RESPONSES["other"], Response(200, _PAGE), Response(302, ""), Response(401, ""))),
        "cluster.info": Response.of(replicas),
    }
    status, error = random.choice(((401, "unauthorized"), (403, "forbidden"), (404, "not found")))
    closed = _weighted(random, {(): 7, ("health",): 1, ("ready",): 1, ("health", "ready"): 1})
    return responses | dict.fromkeys(closed, Response.of({"error": error}, status))


def _with_options(symphony: Symphony, seed: int) -> Symphony:
    minor_chance = generator(seed, "options").choice((0.05, 0.15, 0.3))
    for option in options_of(symphony):
        random = generator(seed, option.name)
        is_set = random.random() < (option.chance or minor_chance)
        source = _weighted(random, option.sources)
        value = random.choice(option.values)
        unused = random.choice([other for other in (*option.values, *option.unused) if other != value] or [value])
        in_file = {FILE: value, PROGRAM: {}, OVERRIDDEN: unused}[source]
        in_program = {} if source == FILE else value
        for key in value:
            if is_set:
                symphony = symphony.with_option(key, file=in_file.get(key), program=in_program.get(key))
            elif key in PLAIN_FILE:
                symphony = symphony.with_option(key)
    if symphony.loading == "fields" and "resolver.dir" not in symphony.file:
        # ProcessConfigFile rejects a resolver block without its directory, so this program has the whole block
        for key in [key for key in symphony.file if key.startswith("resolver.")]:
            symphony = symphony.with_option(key, program=symphony.option(key))
    return symphony


def _places(random: Random, *, has_tls: bool) -> dict[str, str]:
    """Draw the keys of symphony.config. The specification lists what it contains, but names only the UI port."""
    style = random.choice(("lowercase", "snake_case", "camelCase"))

    def spelled(words: str) -> str:
        first, *rest = words.split()
        return {
            "lowercase": "".join((first, *rest)),
            "snake_case": "_".join((first, *rest)),
            "camelCase": "".join((first, *map(str.title, rest))),
        }[style]

    roles = ["operator_jwt", "operator_seed", "symphony_jwt", "symphony_seed", "symphony_signing_seed"]
    roles += random.choice((["operator_signing_seed"], []))
    roles += random.choice(([], [], [], ["system_seed"], ["system_seed", "system_jwt"], ["system_credentials"]))
    roles += random.choice(([], ["symphony_key"]))
    section = random.choice(("", "identity.", "security.", "nats.", "messaging.auth."))
    nesting = random.choice(("flat", "flat", "by owner", "by kind", "list"))
    owners = {"operator": "operator", "symphony": random.choice(("symphony", "account")), "system": "system"}
    seed_word = random.choice(("seed", "seed", "nkey", "private key"))
    places = {"ui_port": "network.uiport"}
    for role in roles:
        owner, _, kind = role.partition("_")
        kind = kind.replace("_", " ").replace("key", "public key").replace("seed", seed_word)
        places[role] = section + {
            "flat": spelled(f"{owners[owner]} {kind}"),
            "by owner": f"{owners[owner]}.{spelled(kind)}",
            "by kind": f"{spelled(kind)}.{owners[owner]}",
            "list": f"keys.{list(owners).index(owner)}.{spelled(kind)}",
        }[nesting]  # fmt: skip
    locations = ("storage.location", "storage.path", f"storage.{spelled('data dir')}", spelled("data directory"))
    places["location"] = random.choice((*locations, f"paths.{spelled('storage location')}"))
    places["salt"] = random.choice(("storage.salt", section + spelled("storage salt")))
    if has_tls:
        places |= {f"tls_{file}_file": f"network.tls.{spelled(f'{file} file')}" for file in ("cert", "key", "ca")}
    return places


def summary(symphony: Symphony) -> str:
    """Describe a draw in a few lines."""
    completed = [f"{key}={value}" for key, value in symphony.program.items() if key not in symphony.file]
    overridden = [
        f"{key}={value} (file: {symphony.file[key]})" for key, value in symphony.program.items() if key in symphony.file
    ]
    in_file = [
        f"{key}={value}"
        for key, value in symphony.file.items()
        if key not in symphony.program and value != PLAIN_FILE.get(key)
    ]
    system_roles = [role for role in symphony.places if role.startswith("system_")]
    parts = {
        "program": [
            symphony.executable,
            f"loading {symphony.loading}",
            f"reload {symphony.reload}",
            f"log {symphony.log_format}",
            f"server's log {symphony.server_log}",
            *(["route password"] if symphony.has_route_password else []),
        ],
        "installation": [
            f"{symphony.configuration} ({symphony.found_by})",
            f"data {symphony.location}",
            f"starts in {symphony.working_directory}",
            *(["goes to its data"] if symphony.changes_directory else []),
            *([] if symphony.has_equal_ports else ["ports differ"]),
        ],
        "symphony.config": [
            symphony.places["location"],
            f"{symphony.places['operator_seed']} ({symphony.seed_form})",
            *system_roles,
        ],
        "sets": completed,
        "overrides": overridden,
        "nats.config": in_file,
        "HTTP": [f"{name} {symphony.responses[name].status}" for name in ("health", "ready", "other")],
        "data": [
            f"{len(symphony.buckets)} buckets ({len(symphony.empty_buckets)} empty)",
            *symphony.other_streams,
            f"users: {symphony.users} ({len(symphony.user_buckets)} buckets each)",
            f"with mirrors: {symphony.users_with_mirrors}",
        ],
    }
    lines = [f"  {name}: {', '.join(items)}" for name, items in parts.items() if items]
    return "\n".join(textwrap.fill(line, 120, subsequent_indent="      ") for line in lines)
