"""The servers that a change is tested on, and what is expected of the replicas afterwards."""

from __future__ import annotations

import pytest

from tests.support.servers import BETWEEN, MIDDLE, NEWEST, OLDEST
from tests.untidy import audit, data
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
