"""The servers that a change is tested on, and what is expected of the replicas afterwards."""

from __future__ import annotations

import json

import pytest

from tests.support.servers import BETWEEN, MIDDLE, NEWEST, OLDEST
from tests.untidy import audit, data, reading
from tests.untidy.site import Site

_OTHERS = [
    pytest.param(MIDDLE, False, id=MIDDLE),
    pytest.param(OLDEST, False, id=OLDEST),
    pytest.param(NEWEST, True, id="encrypted"),
]
every_server = pytest.mark.parametrize(("version", "encrypted"), [pytest.param(NEWEST, False, id=NEWEST), *_OTHERS])
every_server_and_newest_in_ci = pytest.mark.parametrize(
    ("version", "encrypted"), [pytest.param(NEWEST, False, id=NEWEST, marks=pytest.mark.extended), *_OTHERS]
)


def with_each_series(mark: pytest.MarkDecorator) -> pytest.MarkDecorator:
    """Add the remaining release series to the servers of a test."""
    names, servers = mark.args
    return pytest.mark.parametrize(names, [*servers, *(pytest.param(each, False, id=each) for each in BETWEEN)])


async def single_replicas(site: Site) -> set[data.Name]:
    """Return the streams of the data set that are on one server only."""
    counts = await audit.replica_counts(site)
    return {name for each in site.streams if counts.get(name := (each.account, each.name)) == 1}


def unnamed(names: set[data.Name], output: str) -> list[str]:
    """Return the streams that a command did not mention."""
    return sorted(stream for _, stream in names if stream not in output)


async def place(one: Site, server: str, *names: data.Name) -> None:
    """Move streams with one replica to a server. Each has its name as a tag."""
    keys = {each.name: each.key for each in one.lab.keys.users}
    async with one.lab.system_client() as system:

        async def misplaced() -> list[str]:
            held = await reading.replicas(one.lab)
            left = [name for name in names if list(held[name]) != [server]]
            for account, stream in (name for name in left if len(held[name]) == 1):
                subject = f"$JS.API.ACCOUNT.STREAM.MOVE.{keys[account]}.{stream}"
                await system.request(subject, json.dumps({"tags": [server]}).encode(), timeout=30)
            return [stream for _, stream in left]

        assert await reading.eventually(misplaced, audit.WITHIN, server) == []


def expect_replicated_consumers(one: Site) -> None:
    """Change the record as ``remove-node`` changes the consumers with one replica."""
    for name in ("single", "volatile"):
        one.records["alice", "ORDERS"].consumers[name].config |= {"num_replicas": 0, "name": name}
