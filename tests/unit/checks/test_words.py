"""What all checks put in the same words: lists of nodes, sizes, keys. CF010, CF003 and ID002 stand for the others."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from symphony_doctor.checks.remedies import lost_machines

from symphony_doctor.api import Health, OperatorIdentity, Seen
from symphony_doctor.testing import changed, healthy, judge, token

from .configurations import with_limits, with_pitfall
from .judging import causes, only
from .log_events import event, logged
from .stream_states import GB, with_disk, with_numbers


@pytest.mark.parametrize(
    ("nodes", "said"),
    [
        (1, "node1"),
        (2, "node1 and node2"),
        (6, "node1, node2, node3, node4, node5 and node6"),
        (7, "node1, node2, node3, node4, node5, node6 and 1 more"),
        (9, "node1, node2, node3, node4, node5, node6 and 3 more"),
    ],
)
def test_of_many_nodes_the_first_six_are_named(nodes: int, said: str) -> None:
    cluster = with_pitfall(healthy(nodes), *(f"node{number}" for number in range(1, nodes + 1)))
    assert only("CF010", cluster).title == f"write_deadline in nats.config has an unintended effect on {said}"


@pytest.mark.parametrize(
    ("size", "said"),
    [
        (1, "1 byte"),
        (1023, "1023 bytes"),
        (1024, "1 KB"),
        (2**20, "1 MB"),
        (3 * 2**29, "1.5 GB"),
        (2**40, "1 TB"),
        (5000 * 2**40, "5000 TB"),
    ],
)
def test_sizes_are_in_units_of_1024(size: int, said: str) -> None:
    finding = judge("CF003", with_limits(healthy(), "node1", max_file=size)).findings[0]
    assert finding.evidence[0].actual == f"max_file {said}"


@pytest.mark.parametrize(("key", "said"), [("A" * 16, "A" * 16), ("ABCDEFGHIJKLMNOPQ", "ABCDEF…NOPQ")])
def test_long_keys_are_shortened_to_what_people_compare(key: str, said: str) -> None:
    finding = only("ID002", changed(healthy(), "node2", system_account=Seen(key, "VARZ")))
    assert finding.evidence[1].actual == said


def test_an_operator_without_a_name_is_called_by_its_key() -> None:
    nameless = OperatorIdentity(("O" + "X" * 55,), (token("operator", "O" + "X" * 55, "O" + "X" * 55, name=""),))
    finding = only("ID001", changed(healthy(), "node2", operator=Seen(nameless, "VARZ")))
    assert finding.evidence[1].actual == "OXXXXX…XXXX"


def test_an_account_that_no_node_knows_is_called_by_its_key() -> None:
    finding = only("LG002", logged("LG002", event("LG002", about="A" + "X" * 55)))
    assert "for account AXXXXX…XXXX" in finding.title


def test_a_store_without_room_explains_an_unhealthy_server() -> None:
    """On a full disk a server turns its JetStream off; at max_file it stops the replicas that cannot write."""
    ill = Seen(Health(ok=False, problems=("JetStream has been disabled",)), "HEALTHZ")
    for cluster, cause in (
        (with_disk(healthy(), 100 * GB, GB), "JS009"),
        (with_numbers(healthy(), storage=GB), "JS009"),
        (with_numbers(healthy(), storage=98 * GB // 100), ""),
    ):
        sample = changed(cluster, "node2", health=ill)
        assert causes(replace(sample, earlier=Seen(sample, "earlier")), "SV004", "JS009") == {"node2": cause}


@pytest.mark.parametrize(
    ("lost", "successors", "placeholders", "title"),
    [
        (["a"], [], ["X"], "Replace a with X. If: a is permanently lost. First: Install Symphony on X"),
        (
            ["a", "b"],
            [],
            ["X", "Y"],
            "Replace a and b with X and Y. If: a and b are permanently lost. First: Install Symphony on X and Y",
        ),
        (["a"], ["c"], [], "Replace a with c. If: a is permanently lost"),
        (["a", "b"], ["c", "d"], [], "Replace a and b with c and d. If: a and b are permanently lost"),
    ],
)
def test_lost_machines_in_singular_and_plural(
    lost: list[str], successors: list[str], placeholders: list[str], title: str
) -> None:
    assert lost_machines._replacement(lost, successors, placeholders, is_any_unreachable=False).text == title
