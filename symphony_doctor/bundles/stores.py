"""Compact encoding of the streams and accounts of a node; equal settings are written once."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from symphony_doctor.bundles.json_stream import JsonStream
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import StreamConfig, StreamDirectory

Directories = tuple[StreamDirectory, ...]
_ORDER = attrgetter("account", "name")
_NAME = attrgetter("name")


def encode_streams(
    directories: Directories, plainly: Callable[[Any], object], config: Callable[[Any], object]
) -> object:
    """Return ``{"alike": [{"config": ..., "streams": {ACCOUNT: [NAME]}}], "others": [...]}``.

    What is in another order than that of accounts and names is written ``plainly``, one after the other.
    """
    if any(_ORDER(one) >= _ORDER(other) for one, other in pairwise(directories)):
        return plainly(directories)
    alike: dict[tuple[object, ...], tuple[StreamConfig, dict[str, list[str]]]] = {}
    others = []
    for each in directories:
        found = each.config
        if found is None or found.name != each.name or each != StreamDirectory(each.account, each.name, found, None):
            others.append(each)
            continue
        # settings that are alike are one value: see StreamConfig
        key = (found.storage, found.num_replicas, found.mirror, found.sources, id(found.settings))
        if key not in alike:
            alike[key] = (replace(found, name=""), {})
        alike[key][1].setdefault(each.account, []).append(each.name)
    return {
        "alike": [{"config": config(found), "streams": streams} for found, streams in alike.values()],
        "others": plainly(tuple(others)),
    }


def read_streams(stream: JsonStream, plainly: Callable[[JsonStream], Any], config: Callable[[Any], Any]) -> Directories:
    """Return what was written. Raises ``LookupError`` or ``TypeError`` where it is of another form."""
    found: list[StreamDirectory] = []
    for part in stream.fields():
        if part == "others":
            found.extend(plainly(stream))
            continue
        for shared in _groups(stream, part, "config", "streams", config):
            for account in stream.fields():
                last = None
                for _ in stream.items():
                    name = stream.value()
                    # a name that comes twice is of no store: a few bytes would become a million streams
                    if not isinstance(name, str) or (last is not None and name <= last):
                        raise TypeError("no name, or not in order")
                    last = name
                    stream.add(found, StreamDirectory(account, name, replace(shared, name=name), None), _ORDER)
    # two stable sorts need no tuple for each stream
    found.sort(key=_NAME)
    found.sort(key=attrgetter("account"))
    return stream.once(found)


def _groups(stream: JsonStream, part: str, shared: str, own: str, decode: Callable[[Any], Any]) -> Iterator[Any]:
    """Yield what the streams or accounts of each group have in common; then come those, which are read next."""
    if part != "alike":
        raise LookupError(part)
    for _ in stream.items():
        common = None
        for name in stream.fields():
            if name == shared and common is None:
                common = decode(stream.value())
            elif name == own and common is not None:
                yield common
            else:
                raise LookupError(name)


Accounts = tuple[AccountFile, ...]
_OWN: Mapping[str, tuple[type, ...]] = {
    "size": (int,), "name": (str,), "issued_at": (int, type(None)), "token_id": (str,), "digest": (str,),
}  # fmt: skip


def encode_accounts(files: Accounts, plainly: Callable[[Any], object], token: Callable[[Any], object]) -> object:
    """Return ``{"alike": [{"token": ..., "files": {ACCOUNT: [SIZE, NAME, ISSUED_AT, ID, DIGEST]}}], "others": [...]}``.

    What is in another order than that of the names is written ``plainly``, one after the other.
    """
    if any(one.name >= other.name for one, other in pairwise(files)):
        return plainly(files)
    alike: dict[Token, dict[str, list[object]]] = {}
    others = []
    for each in files:
        found = each.token
        if not isinstance(found, Token) or each.name != f"{found.subject}.jwt":
            others.append(each)
            continue
        shared = replace(found, subject="", name="", issued_at=None, token_id="", digest="")
        own = [each.size, found.name, found.issued_at, found.token_id, found.digest]
        alike.setdefault(shared, {})[found.subject] = own
    return {
        "alike": [{"token": token(shared), "files": accounts} for shared, accounts in alike.items()],
        "others": plainly(tuple(others)),
    }


def read_accounts(stream: JsonStream, plainly: Callable[[JsonStream], Any], token: Callable[[Any], Any]) -> Accounts:
    """Return what was written. Raises ``LookupError`` or ``TypeError`` where it is of another form."""
    found: list[AccountFile] = []
    for part in stream.fields():
        if part == "others":
            found.extend(plainly(stream))
            continue
        for shared in _groups(stream, part, "token", "files", token):
            for account in stream.fields():
                values = stream.value()
                if not isinstance(values, list) or len(values) != len(_OWN):
                    raise TypeError("not what an account has of its own")
                if any(type(value) not in kinds for value, kinds in zip(values, _OWN.values(), strict=True)):
                    raise TypeError("not of the types of a token")
                size, *claims = values
                own = dict(zip(tuple(_OWN)[1:], claims, strict=True))
                file = AccountFile(f"{account}.jwt", size, replace(shared, subject=account, **own))
                stream.add(found, file, _NAME)
    found.sort(key=_NAME)
    return stream.once(found)
