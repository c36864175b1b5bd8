"""Bundles of some kilobytes that were made to take the reader's memory or time. ``BOMBS`` writes each snapshot."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from typing import Any, Final

from symphony_doctor.sources.bundles.manifest import to_json
from symphony_doctor.sources.observation import NodeFiles, Observation, ServerAnswers, Snapshot
from symphony_doctor.testing import healthy

_FILES = ("symphony_config", "nats_config", "account_files", "stream_directories", "log", "store")
_ANSWERS = ("greeting", "server", "routes", "jetstream", "meta_group", "health", "resolver_accounts")

Json = dict[str, Any]
BOMBS: Final[dict[str, Callable[[], bytes]]] = {}
"""The name of each, and what writes its snapshot."""


def sound(nodes: int = 3) -> Json:
    """Return the snapshot of a healthy cluster."""
    observations: list[Observation] = []
    for node in healthy(nodes).nodes:
        files: Mapping[str, Any] = {name: getattr(node, name) for name in _FILES}
        answers: Mapping[str, Any] = {name: getattr(node, name) for name in _ANSWERS}
        observations += [
            NodeFiles(None, f"/srv/{node.name}", **files),
            ServerAnswers(f"{node.name}:4222", None, **answers),
        ]
    made = Snapshot(1.8e9, network=True, credentials=True, files=True, observations=tuple(observations))
    document: Json = json.loads(to_json(Snapshot, made))
    return document


def of(document: Json, kind: str, field: str) -> Iterator[Any]:
    """Yield the values of one field of all observations of a class."""
    for each in document["observations"]:
        if kind in each and "Seen" in each[kind].get(field, {}):
            yield each[kind][field]["Seen"]["value"]


def _bomb(make: Callable[[Json], None]) -> Callable[[Json], None]:
    def made() -> bytes:
        document = sound()
        make(document)
        return json.dumps(document, separators=(",", ":")).encode()

    BOMBS[make.__name__.strip("_").replace("_", " ")] = made
    return make


def _more(items: list[Any], count: int, *fields: str) -> None:
    """Add items like the first one, each with other texts in some fields."""
    first = items[0]
    items += [{**first, **{field: f"{field}{number}" for field in fields}} for number in range(count)]


@_bomb
def _one_name_a_million_times(document: Json) -> None:
    for found in of(document, "NodeFiles", "stream_directories"):
        streams = found["alike"][0]["streams"]
        streams[next(iter(streams))] = ["x"] * 1_200_000


@_bomb
def _short_names(document: Json) -> None:
    for node, found in enumerate(of(document, "NodeFiles", "stream_directories")):
        streams = found["alike"][0]["streams"]
        streams[next(iter(streams))] = [f"{node}{number:06}" for number in range(140_000)]


@_bomb
def _nearly_equal_names(document: Json) -> None:
    """Two nodes with as many streams as the file may have. Only the last name shows that they share no list."""
    for node, found in enumerate(list(of(document, "NodeFiles", "stream_directories"))[:2]):
        streams = found["alike"][0]["streams"]
        streams[next(iter(streams))] = [*(f"0{number:06}" for number in range(210_000)), f"last{node}"]


@_bomb
def _short_accounts(document: Json) -> None:
    for node, found in enumerate(of(document, "NodeFiles", "account_files")):
        found["alike"][0]["files"] = {f"A{node}{number}": [1, "", 1, "", ""] for number in range(100_000)}


@_bomb
def _states_of_streams(document: Json) -> None:
    for found in of(document, "ServerAnswers", "jetstream"):
        _more(found["streams"], 4_000, "raft_group")


@_bomb
def _nodes(document: Json) -> None:
    first = next(each for each in document["observations"] if "NodeFiles" in each)
    for number in range(700):
        node = deepcopy(first)
        node["NodeFiles"] |= {"directory": f"/srv/{number}", "given_name": f"n{number}"}
        document["observations"].append(node)


@_bomb
def _servers(document: Json) -> None:
    first = next(each for each in document["observations"] if "ServerAnswers" in each)
    for number in range(400):
        server = deepcopy(first)
        server["ServerAnswers"]["address"] = f"h{number}:4222"
        said = server["ServerAnswers"]["server"]["Seen"]["value"]
        said |= {"server_name": f"s{number}", "server_id": f"N{number:055}"}
        document["observations"].append(server)


@_bomb
def _routes(document: Json) -> None:
    for found in of(document, "ServerAnswers", "routes"):
        _more(found, 20_000, "remote_name", "remote_id")


@_bomb
def _settings(document: Json) -> None:
    for node, found in enumerate(of(document, "NodeFiles", "nats_config")):
        first = found["settings"][0]
        found["settings"] += [{**first, "path": [f"k{node}{number}"]} for number in range(20_000)]


@_bomb
def _peers(document: Json) -> None:
    for found in of(document, "ServerAnswers", "meta_group"):
        found["peers"] += [{"peer_id": f"{number:x}", "name": f"q{number}"} for number in range(50_000)]


@_bomb
def _replicas(document: Json) -> None:
    for found in of(document, "ServerAnswers", "jetstream"):
        _more(next(each for each in found["streams"] if each["replicas"])["replicas"], 5_000, "name")


@_bomb
def _one_long_text(document: Json) -> None:
    document["observations"][0]["NodeFiles"]["directory"] = "/" + "a" * 9_000_000


BOMBS.update(
    {
        "empty lists": lambda: b'{"observations":[' + b"[]," * 3_000_000 + b"[]]}",
        "small objects": lambda: b'{"observations":[' + b'{"":0},' * 1_400_000 + b"0]}",
        "one object of many keys": lambda: b"{" + b",".join(b'"%x":0' % each for each in range(400_000)) + b"}",
        "brackets": lambda: b"[" * 9_000_000,
        "digits": lambda: b'{"observed_at":' + b"9" * 4_000 + b"." + b"9" * 9_000_000 + b"}",
        "spaces": lambda: b"{" + b" " * 9_000_000 + b"}",
        "a letter that makes all others wide": lambda: b'{"\xf0\x9f\x98\x80":"' + b"a" * 9_000_000 + b'"}',
        "zeros": lambda: bytes(400 * 1024 * 1024),
    }
)
