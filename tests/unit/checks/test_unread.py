"""What checks make of nodes that were not read, or only in part."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import NOT_ASKED, Gap, Missing, Reason
from symphony_doctor.testing import changed, healthy, judge

from .judging import only


@pytest.mark.parametrize(
    ("directories", "title", "lines"),
    [
        (("/a", None, None), "Read the files of node2, ", ("symphony-doctor run --ssh",)),
        (("/a", "ssh://b/a", "ssh://c/a"), "Find out why the files of node2 cannot be read", ()),
        (("/a", None, "ssh://c/a"), "Read the files of node2 with --node", ()),
        ((None, None, None), "Read the files of node2 with --node", ()),
    ],
)
def test_ssh_is_advised_only_where_it_can_show_more(
    directories: tuple[str | None, ...], title: str, lines: tuple[str, ...]
) -> None:
    cluster = changed(healthy(), "node2", server=Missing.of(Reason.IDENTITY_REFUSED), nats_config=NOT_ASKED)
    for node, directory in zip(cluster.nodes, directories, strict=True):
        cluster = changed(cluster, node.name, directory=directory)
    (remedy,) = only("ID007", cluster).remedies
    assert (remedy.title[: len(title)], remedy.lines) == (title, lines)


@pytest.mark.parametrize(
    ("reason", "title", "lines"),
    [
        (Reason.READ_TIMED_OUT, "Read the files of node2 with more time", ("symphony-doctor run --timeout 120s",)),
        (Reason.REMOTE_PERMISSION_DENIED, "Read the files of node2 again", ()),
    ],
)
def test_the_remedy_has_the_reason_of_a_failed_read(reason: Reason, title: str, lines: tuple[str, ...]) -> None:
    failure = Missing.of(reason, "ssh://b/a")
    refused = Missing.of(Reason.IDENTITY_REFUSED)
    cluster = changed(healthy(), "node2", server=refused, nats_config=failure, directory="ssh://b/a")
    (remedy,) = only("ID007", cluster).remedies
    assert (remedy.title[: len(title)], remedy.lines) == (title, lines)
    assert failure.why.rstrip(".") in remedy.text


def test_a_store_that_was_read_in_part_is_not_known_to_be_safe() -> None:
    cluster = healthy()
    rest = Missing.of(Reason.PARTLY_READ, detail="3 of 10 accounts")
    directories = replace(cluster.nodes[0].stream_directories, lacking=rest)
    assert Gap("node1", rest) in judge("DL001", changed(cluster, "node1", stream_directories=directories)).result.gaps
