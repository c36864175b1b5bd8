"""The servers that a change is tested on, and what is expected of the replicas afterwards."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from symphony_doctor.model.server_versions import DROPS_NEW_REPLICAS
from tests.support.servers import BETWEEN, LAST_PATCHES, MIDDLE, NEWEST, OLDEST
from tests.untidy import audit, data, site
from tests.untidy.site import Site

SERVERS = [
    *(pytest.param(version, False, id=version) for version in (NEWEST, *BETWEEN, MIDDLE, OLDEST, *LAST_PATCHES)),
    pytest.param(NEWEST, True, id="encrypted"),
]


def drawn_server(test: Callable[..., None]) -> Callable[..., None]:
    """Run a test on a release series that the seed draws, or on an encrypted store."""
    on_each_server = pytest.mark.parametrize(("version", "encrypted"), SERVERS)
    return pytest.mark.drawn("version", "encrypted")(on_each_server(test))


async def single_replicas(site: Site) -> set[data.Name]:
    """Return the streams of the data set that are on one server only."""
    counts = await audit.replica_counts(site)
    return {name for each in site.streams if counts.get(name := (each.account, each.name)) == 1}


def unnamed(names: set[data.Name], output: str) -> list[str]:
    """Return the streams that a command did not mention."""
    return sorted(stream for _, stream in names if stream not in output)


def expect_replicated_consumers(one: Site) -> None:
    """Change the record as ``remove-node`` changes the consumers with one replica."""
    for name in ("single", "volatile"):
        one.records["alice", "ORDERS"].consumers[name].config["num_replicas"] = 0


async def place_for_removal(one: Site, node: str, version: str, *names: data.Name) -> None:
    """Move streams with one replica to a node that will be removed, and NOTES too if it can leave that node again.

    Its account has no tier for the second replica that a move needs on some versions.
    """
    await site.place(one, node, *names)
    can_leave = version == NEWEST or version not in DROPS_NEW_REPLICAS
    await site.place(one, node if can_leave else "node1", ("basic", "NOTES"))
