"""Compact encoding of the streams and accounts of a node; equal settings are written once."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import StreamConfig, StreamDirectory
from symphony_doctor.sources.bundles.json_stream import JsonStream

Directories = tuple[StreamDirectory, ...]
_STREAM_ORDER = attrgetter("account", "name")
_NAME = attrgetter("name")


def encode_streams(
    directories: Directories, encode_plainly: Callable[[Any], object], encode_config: Callable[[Any], object]
) -> object:
    """Encode the streams of a node in groups, so that a configuration which many share is written once.

    The result is ``{"alike": [{"config": ..., "streams": {ACCOUNT: [NAME]}}], "others": [...]}``. The reader sorts the
    streams by account and name, so a list in any other order is encoded plainly instead.
    """
    if any(_STREAM_ORDER(first) >= _STREAM_ORDER(second) for first, second in pairwise(directories)):
        return encode_plainly(directories)
    groups: dict[tuple[object, ...], tuple[StreamConfig, dict[str, list[str]]]] = {}
    others = []
    for directory in directories:
        config = directory.config
        # a stream joins a group only if its configuration is all that is known of it
        if config is None or not _has_only_config(directory, config):
            others.append(directory)
            continue
        # equal settings are one shared tuple, so its identity is enough: see StreamConfig
        key = (config.storage, config.num_replicas, config.mirror, config.sources, id(config.settings))
        if key not in groups:
            groups[key] = (replace(config, name=""), {})
        _, names_by_account = groups[key]
        names_by_account.setdefault(directory.account, []).append(directory.name)
    return {
        "alike": [{"config": encode_config(config), "streams": streams} for config, streams in groups.values()],
        "others": encode_plainly(tuple(others)),
    }


def _has_only_config(directory: StreamDirectory, config: StreamConfig) -> bool:
    """Tell whether the account, the name and the configuration of a stream are enough to restore its entry."""
    return config.name == directory.name and directory == StreamDirectory(
        directory.account, directory.name, config, None
    )


def read_streams(
    stream: JsonStream, read_plainly: Callable[[JsonStream], Any], decode_config: Callable[[Any], Any]
) -> Directories:
    """Read the groups of ``encode_streams``, and return the streams sorted by account and name.

    Raises ``LookupError`` or ``TypeError`` if the JSON has another form.

    The JSON has two sections. "alike" has groups of streams with one common configuration, and their names by account.
    "others" has the remaining streams in full, for ``read_plainly``. ``stream`` is the JSON reader, not a NATS stream;
    it raises ``PieceError`` if a bundle has too many items.
    """
    directories: list[StreamDirectory] = []
    for section in stream.fields():
        if section == "others":
            directories.extend(read_plainly(stream))
            continue
        for config in _groups(stream, section, "config", "streams", decode_config):
            for account in stream.fields():
                for name in _ascending_names(stream):
                    directory = StreamDirectory(account, name, replace(config, name=name), None)
                    # append it, and check the limit on items
                    stream.add(directories, directory, _STREAM_ORDER)
    # two stable sorts need no tuple for each stream
    directories.sort(key=_NAME)
    directories.sort(key=attrgetter("account"))
    # nodes with equal lists share one tuple
    return stream.once(directories)


def _ascending_names(stream: JsonStream) -> Iterator[str]:
    """Yield the names in a JSON list. Raises ``TypeError`` unless they are strings in strictly ascending order.

    No store has a name twice. With repeated names, a few compressed bytes could become a million streams.
    """
    previous = None
    for _ in stream.items():
        name = stream.value()
        if not isinstance(name, str) or (previous is not None and name <= previous):
            raise TypeError("no name, or not in order")
        previous = name
        yield name


def _groups(
    stream: JsonStream, section: str, common_key: str, members_key: str, decode: Callable[[Any], Any]
) -> Iterator[Any]:
    """Yield the decoded common part of each group in the section "alike". Raises ``LookupError`` for any other key.

    At each yield, the stream stands before the members of the group, and the caller must read them.

    A group is a JSON object with two keys in this order: ``common_key``, whose value ``decode`` converts, and
    ``members_key``. ``stream`` is the JSON reader.
    """
    if section != "alike":
        raise LookupError(section)
    for _ in stream.items():
        common = None
        for key in stream.fields():
            if key == common_key and common is None:
                common = decode(stream.value())
            elif key == members_key and common is not None:
                yield common
            else:
                raise LookupError(key)


Accounts = tuple[AccountFile, ...]
_ACCOUNT_FIELD_TYPES: Mapping[str, tuple[type, ...]] = {
    "size": (int,), "name": (str,), "issued_at": (int, type(None)), "token_id": (str,), "digest": (str,),
}  # fmt: skip


def encode_accounts(
    files: Accounts, encode_plainly: Callable[[Any], object], encode_token: Callable[[Any], object]
) -> object:
    """Encode the account files of a node in groups, so that claims which many JWTs share are written once.

    The result is ``{"alike": [{"token": ..., "files": {ACCOUNT: [SIZE, NAME, ISSUED_AT, ID, DIGEST]}}], "others":
    [...]}``. The reader sorts the files by name, so a list in any other order is encoded plainly instead.
    """
    if any(first.name >= second.name for first, second in pairwise(files)):
        return encode_plainly(files)
    groups: dict[Token, dict[str, list[object]]] = {}
    others = []
    for file in files:
        token = file.token
        # the reader derives the name of a file from the subject of its JWT
        if not isinstance(token, Token) or file.name != f"{token.subject}.jwt":
            others.append(file)
            continue
        common_claims = replace(token, subject="", name="", issued_at=None, token_id="", digest="")
        individual_values = [file.size, token.name, token.issued_at, token.token_id, token.digest]
        groups.setdefault(common_claims, {})[token.subject] = individual_values
    return {
        "alike": [{"token": encode_token(claims), "files": accounts} for claims, accounts in groups.items()],
        "others": encode_plainly(tuple(others)),
    }


def read_accounts(
    stream: JsonStream, read_plainly: Callable[[JsonStream], Any], decode_token: Callable[[Any], Any]
) -> Accounts:
    """Read the groups of ``encode_accounts``, and return the account files sorted by name.

    Raises ``LookupError`` or ``TypeError`` if the JSON has another form.

    The JSON has two sections. "alike" has groups of JWTs with common claims, and the individual values by account.
    "others" has the remaining files in full, for ``read_plainly``. ``stream`` is the JSON reader; it raises
    ``PieceError`` if a bundle has too many items.
    """
    files: list[AccountFile] = []
    for section in stream.fields():
        if section == "others":
            files.extend(read_plainly(stream))
            continue
        for common_claims in _groups(stream, section, "token", "files", decode_token):
            for account in stream.fields():
                # append the file, and check the limit on items
                stream.add(files, _account_file(account, common_claims, stream.value()), _NAME)
    files.sort(key=_NAME)
    # nodes with equal lists share one tuple
    return stream.once(files)


def _account_file(account: str, common_claims: Token, values: object) -> AccountFile:
    """Build an account file from the claims of its group and its own values. Raises ``TypeError`` for invalid ones."""
    if not isinstance(values, list) or len(values) != len(_ACCOUNT_FIELD_TYPES):
        raise TypeError("not what an account has of its own")
    if any(type(value) not in kinds for value, kinds in zip(values, _ACCOUNT_FIELD_TYPES.values(), strict=True)):
        raise TypeError("not of the types of a token")
    size, name, issued_at, token_id, digest = values
    token = replace(common_claims, subject=account, name=name, issued_at=issued_at, token_id=token_id, digest=digest)
    return AccountFile(f"{account}.jwt", size, token)
