"""The person at the editor: changes a configuration file as the words of a remedy say.

What a remedy leaves open, such as a free port, is what the node had before the fault. Words that nobody could act on
raise ``CannotEditError``.
"""

from __future__ import annotations

import difflib
import json
import re
import signal
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from symphony_doctor.lab import certificates, identity, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common

from .hosts import CannotEditError, Edit

_OWN = ("server_name", "port", "websocket", "cluster")
"""What a node's nats.config has for itself alone."""


@dataclass
class Editor:
    """Makes the changes that remedies describe. ``before`` holds each node's files as they were before the fault."""

    lab: Lab
    before: dict[Path, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """Keep the files as they are now."""
        for node in self.lab.nodes:
            for name in (layout.NATS_CONFIG, layout.SYMPHONY_CONFIG):
                path = node.directory / name
                self.before[path] = path.read_text()

    def prepare(self, finding: dict[str, Any], remedy: dict[str, Any]) -> None:
        """Do what a remedy asks for without a command."""
        for pattern, prepare in _BY_HAND:
            if re.search(pattern, remedy["title"]):
                prepare(self.lab, finding)

    def at_step(self, line: str, heading: str, remedy: dict[str, Any]) -> Edit:
        """Return who edits files at a step: as its line says, else as its heading or the title of the remedy does."""
        reporting_activity = (
            text for text in (line, heading) if any(re.search(pattern, text) for pattern, _ in _CHANGES)
        )
        words = next(reporting_activity, remedy["title"])
        return lambda host, path: self.edit(words, host, path)

    def edit(self, title: str, host: str, path: Path) -> str:
        """Change one file in every way that the title names."""
        try:
            text = old = path.read_text()
            for pattern, change in _CHANGES:
                for match in re.finditer(pattern, title):
                    text = change(_Place(self, host, path, text), match)
        except (OSError, ValueError, KeyError, LookupError) as error:
            raise CannotEditError(f"{host}:{path.name} cannot be changed as {title!r} says: {error!r}") from error
        if text == old:
            raise CannotEditError(f"{host}:{path.name}: {title!r} does not say what to change")
        layout.write_private(path, text)
        return f"{path.name} is changed"


@dataclass(frozen=True)
class _Place:
    """A file that is being edited."""

    editor: Editor
    host: str
    path: Path
    text: str

    @property
    def own(self) -> str:
        """The same file before the fault."""
        return self.editor.before[self.path]

    def other(self, name: str | None = None) -> str:
        """The same file of another node: the named one, or the first."""
        lab = self.editor.lab
        return (lab.root / (name or common.others(lab, self.host)[0]) / self.path.name).read_text()


def _block(text: str, name: str) -> str:
    """Return a block or a line of the first level of a nats.config, with its line end."""
    found = re.search(rf"^{name}\b:? *\{{.*?^\}}\n|^{name}: [^\n{{]*\n", text, re.DOTALL | re.MULTILINE)
    if found is None:
        raise LookupError(name)
    return found[0]


def _with_block(text: str, name: str, block: str) -> str:
    """Replace a block, or add it."""
    try:
        return text.replace(_block(text, name), block)
    except LookupError:
        return f"{text}\n{block}"


def _value_of(text: str, key: str) -> str:
    """Return what stands after a key such as ``cluster.name``."""
    *parents, last = key.split(".")
    block = _block(text, parents[0]) if parents else text
    found = re.search(rf"^ *{last}: (.*)$", block, re.MULTILINE)
    if found is None:
        raise LookupError(key)
    return found[1]


def _with_value(text: str, key: str, value: str) -> str:
    *parents, last = key.split(".")
    block = _block(text, parents[0]) if parents else text
    # the first level has no indentation
    pattern = rf"^({' +' if parents else ''}){last}: .*$"
    changed, count = re.subn(pattern, lambda found: f"{found[1]}{last}: {value}", block, flags=re.MULTILINE)
    if not count:
        # the first line of the block is followed by the new one
        changed = block.replace("{\n", f"{{\n  {last}: {value}\n", 1) if parents else f"{last}: {value}\n{block}"
    return text.replace(block, changed)


def _entry(text: str, key: str) -> str:
    """Return a key such as ``cluster.tls`` with its value, on one line or several; nothing where it is not set."""
    *parents, last = key.split(".")
    pattern = rf"^( *){last}\b(?:[^\n]*[\[{{]\n.*?^\1[\]}}]|[^\n]*)\n"
    found = re.search(pattern, _block(text, parents[0]) if parents else text, re.DOTALL | re.MULTILINE)
    return found[0] if found is not None else ""


def _with_entry(text: str, key: str, entry: str) -> str:
    """Replace a key with its value, or add it."""
    if old := _entry(text, key):
        return text.replace(old, entry)
    *parents, _ = key.split(".")
    if not parents:
        return f"{text}\n{entry}"
    block = _block(text, parents[0])
    return text.replace(block, block.replace("{\n", f"{{\n{entry}", 1))


def _from_node(place: _Place, match: re.Match[str]) -> str:
    key = match[1]
    node = match[2]
    if place.path.name == layout.NATS_CONFIG:
        return _with_entry(place.text, key, _entry(place.other(node), key))
    documents: list[Any] = [json.loads(place.text), json.loads(place.other(node))]
    holders = list(documents)
    *parents, last = key.split(".")
    for parent in parents:
        holders = [each[parent] for each in holders]
    holders[0][last] = holders[1][last]
    return json.dumps(documents[0], indent=2) + "\n"


def _as_written(place: _Place, match: re.Match[str]) -> str:
    """Set a key to the value that stands in the line."""
    key = match[1]
    value = match[2]
    if place.path.name == layout.NATS_CONFIG:
        return _with_value(place.text, key, value)
    document: Any = json.loads(place.text)
    holder = document
    *parents, last = key.split(".")
    for parent in parents:
        holder = holder[parent]
    holder[last] = value if isinstance(holder[last], str) else json.loads(value)
    return json.dumps(document, indent=2) + "\n"


def _own_settings(place: _Place, _: re.Match[str]) -> str:
    if place.path.name == layout.SYMPHONY_CONFIG:
        document = json.loads(place.text)
        document["network"]["uiport"] = json.loads(place.own)["network"]["uiport"]
        return json.dumps(document, indent=2) + "\n"
    text = place.text
    for name in _OWN:
        text = _with_block(text, name, _block(place.own, name))
    return text


def _port(place: _Place, match: re.Match[str]) -> str:
    name = {"client": "port", "WebSocket": "websocket", "route": "cluster"}[match[1]]
    return _with_block(place.text, name, _block(place.own, name))


def _doubled(place: _Place, match: re.Match[str]) -> str:
    found = re.fullmatch(r"(\d+)(\w*)", _value_of(place.text, f"jetstream.{match[1]}"))
    assert found is not None
    return _with_value(place.text, f"jetstream.{match[1]}", f"{2 * int(found[1])}{found[2]}")


def _corrected(place: _Place, match: re.Match[str]) -> str:
    """Write what was wrong in the named line as it was before the fault; another line is not looked at."""
    now = place.text.splitlines(keepends=True)
    own = place.own.splitlines(keepends=True)
    line = int(match[1])
    for tag, start, end, first, last in difflib.SequenceMatcher(None, now, own, autojunk=False).get_opcodes():
        if tag != "equal" and start < line <= max(end, start + 1):
            return "".join((*now[:start], *own[first:last], *now[end:]))
    raise LookupError(f"line {line} is as it was")


def _removed(place: _Place, match: re.Match[str]) -> str:
    """Take a key or a block out of a file."""
    *parents, last = match[1].split(".")
    if place.path.name == layout.SYMPHONY_CONFIG:
        document = json.loads(place.text)
        holder = document
        for parent in parents:
            holder = holder[parent]
        del holder[last]
        return json.dumps(document, indent=2) + "\n"
    block = _block(place.text, parents[0] if parents else last)
    kept = re.sub(rf"^ *{last}: .*\n", "", block, flags=re.MULTILINE) if parents else ""
    return place.text.replace(block, kept)


def _add_route(place: _Place, match: re.Match[str]) -> str:
    return place.text.replace("routes: [\n", f"routes: [\n    {match[1]},\n")


def _remove_route(place: _Place, match: re.Match[str]) -> str:
    return re.sub(rf"^ *nats-route://{re.escape(match[1])},?\n", "", place.text, flags=re.MULTILINE)


def _route_credentials(place: _Place, match: re.Match[str]) -> str:
    def found(text: str) -> tuple[str, str]:
        login = re.search(r"nats-route://(.*?)@", text)
        line = re.search(r"^ *authorization .*$", text, re.MULTILINE)
        assert login is not None
        assert line is not None
        return login[1], line[0]

    text = place.text
    for old, new in zip(found(text), found(place.other(match[1])), strict=True):
        text = text.replace(old, new)
    return text


def _advertise(place: _Place, match: re.Match[str]) -> str:
    addresses = dict(each.split(" on ")[::-1] for each in match[2].split(", "))
    return _with_value(place.text, match[1], f'"{addresses[place.host]}"')


_Change = Callable[[_Place, re.Match[str]], str]

_CHANGES: tuple[tuple[str, _Change], ...] = (
    (
        # a port becomes the former one: the lab's UI knows no other
        r"^# Edit .*: (?:set|change) (?!\S*(?:port|listen) )([\w.]+) (?:from .* )?to (?!the value of )(\S+)$",
        _as_written,
    ),
    (r"[Rr]emove (?:the|its) cluster block", lambda place, _: place.text.replace(_block(place.text, "cluster"), "")),
    (r"restore the cluster block", lambda place, _: _with_block(place.text, "cluster", _block(place.own, "cluster"))),
    (r"Give \w+ the identity of", _own_settings),
    (r"Set (system_account) back to (\w+)", lambda place, match: _with_value(place.text, match[1], match[2])),
    (
        r"(?:set jetstream\.store_dir|change jetstream\.store_dir from \S+) to (\S+)",
        lambda place, match: _with_value(place.text, "jetstream.store_dir", f'"{match[1]}"'),
    ),
    (r"own network\.uiport, server_name, ports and cluster block", _own_settings),
    (r"set ([\w.]+) to the value of (\w+)", _from_node),
    (r"set cluster\.authorization and the credentials in cluster\.routes to those of (\w+)", _route_credentials),
    (r"set (client_advertise) to the node's own address \((.*?)\)", _advertise),
    (r"set (cluster\.name) to ([\w.-]*\w)", lambda place, match: _with_value(place.text, match[1], match[2])),
    (
        r"set (?:another|a) server_name\b.*such as ([\w.-]*\w)",
        lambda place, match: _with_value(place.text, "server_name", match[1]),
    ),
    (
        r"[Ss]et server_name (?:back )?to ([\w.-]*\w)",
        lambda place, match: _with_value(place.text, "server_name", match[1]),
    ),
    (r"add (nats-route://[^ ]+) to cluster\.routes", _add_route),
    (r"remove ([^ ]+) from cluster\.routes", _remove_route),
    (r"replace ([^ ]+) with ([^ ]+) in cluster\.routes", lambda place, match: place.text.replace(match[1], match[2])),
    (
        r"set (max_\w+) in the jetstream block to (\d\w*)",
        lambda place, match: _with_value(place.text, f"jetstream.{match[1]}", match[2]),
    ),
    (
        r"set (max_\w+) in the jetstream block to one value that suits all nodes",
        lambda place, match: _with_value(
            place.text, f"jetstream.{match[1]}", _value_of(place.other(), f"jetstream.{match[1]}")
        ),
    ),
    (r"raise (max_\w+) in the jetstream block", _doubled),
    (
        r"set the resolver block to (\{.*?\})",
        lambda place, match: _with_block(place.text, "resolver", f"resolver {match[1]}\n"),
    ),
    (
        r"set interval: (\"\w+\") in the resolver block",
        lambda place, match: _with_value(place.text, "resolver.interval", match[1]),
    ),
    (
        r"copy (resolver_preload) from (\w+)",
        lambda place, match: _with_block(place.text, match[1], _block(place.other(match[2]), match[1])),
    ),
    (
        r"copy the JWT of \S+ from a node with a valid copy",
        lambda place, _: _with_block(place.text, "resolver_preload", _block(place.other(), "resolver_preload")),
    ),
    (r"set a (client|WebSocket|route) port that no other node on this host uses", _port),
    (
        r"([\w.]+): write a duration in quotes: (\"\w+\")",
        lambda place, match: _with_value(place.text, match[1], match[2]),
    ),
    (r": correct line (\d+)", _corrected),
    (r": remove (?!\S+ from cluster\.routes)(?:the )?([\w.]*\w)", _removed),
)


def _issue_certificates(lab: Lab, finding: dict[str, Any]) -> None:
    for node in finding["nodes"]:
        certificates.write_certificate(lab.root, node, ("127.0.0.1", *certificates.NAMES))


def _issue_account(lab: Lab, finding: dict[str, Any]) -> None:
    """Write the renewed JWT to where the commands read it: on the machine that the operator works on."""
    key = finding["subject"]["account"] or finding["subject"]["name"]
    account = next((each for each in lab.keys.users if key in {each.key, each.name}), None)
    if account is None:
        raise CannotEditError(f"{key} is no user's account: nobody issues its JWT")
    jwt = identity.sign_user_account(lab.keys.identity, account.seed, account.name)
    lab.keys.users[lab.keys.users.index(account)] = replace(account, jwt=jwt)
    for folder in (lab.nodes[0].directory, lab.nodes[0].directory / layout.ACCOUNTS):
        layout.write_private(folder / f"{account.key}.jwt", jwt)


def _issue_accounts(lab: Lab, _: dict[str, Any]) -> None:
    """Sign all accounts again with the keys that the operator lists."""
    keys = lab.keys.identity
    symphony = replace(keys.symphony, jwt=identity.sign_symphony(keys))
    lab.keys.identity = replace(keys, symphony=symphony)
    for account in list(lab.keys.users):
        _issue_account(lab, {"subject": {"account": None, "name": account.key}})
    layout.write_private(lab.nodes[0].directory / f"{symphony.key}.jwt", symphony.jwt)


def _mend_network(lab: Lab, _: dict[str, Any]) -> None:
    """Let the nodes reach each other again: the relay between them ends, and they listen where they did before."""
    for relay in [each for each in lab.state.helpers if "relay" in " ".join(each.command)]:
        relay.send(signal.SIGTERM)
        lab.state.helpers.remove(relay)
    for node in lab.state.nodes:
        node.arguments = ()
    lab.save()


_BY_HAND: tuple[tuple[str, Callable[[Lab, dict[str, Any]], None]], ...] = (
    (r"(Issue|Renew|Reissue) the certificate", _issue_certificates),
    (r"(Issue|Renew|Reissue) the account's JWT", _issue_account),
    (r"[Rr]eissue the accounts' JWTs", _issue_accounts),
    (r"If: the network works", _mend_network),
)
