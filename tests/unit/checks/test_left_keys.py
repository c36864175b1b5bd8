"""AC013: what the servers report of the doctor that has added a temporary key."""

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Kind, Running, Seen
from symphony_doctor.testing import USER, changed, healthy, without

from .judging import only, silent, skipped

KEY = "A" + "B" * 55


def with_key(*connected):
    """Return a cluster whose user account has a temporary key. Each server reports whether its doctor is connected."""
    cluster = healthy()
    for node, is_connected in zip(cluster.nodes, connected, strict=False):
        server = replace(node.server.value, key_owners=((KEY, is_connected),))
        cluster = changed(cluster, node.name, server=replace(node.server, value=server))
    account = cluster.account(USER)
    account = replace(account, token=replace(account.token, temporary_keys=((KEY, "0123abcd"),)))
    return replace(cluster, accounts=tuple(account if each.key == USER else each for each in cluster.accounts))


def test_a_key_whose_doctor_no_server_knows_is_reported():
    finding = only("AC013", with_key(*[False] * 3))
    assert finding.remedies[0].parameters == (("keys", f"{USER}:{KEY}"),)


@pytest.mark.parametrize("connected", [(False, True, False), (None, True, None), ()])
def test_the_key_of_a_connected_doctor_and_one_that_is_already_removed_pass(connected):
    assert silent("AC013", with_key(*connected))


def test_a_server_that_has_not_listed_its_connections_may_have_the_doctor():
    assert skipped("AC013", with_key(False, None, False))  # noqa: FBT003


def test_without_the_system_account_the_doctor_is_unknown():
    cluster = with_key()
    assert skipped("AC013", replace(without(cluster, Kind.RESOLVER_ACCOUNTS), accounts=cluster.accounts))


def test_no_doctor_is_connected_to_a_server_that_is_down():
    cluster = with_key(False, False, None)  # noqa: FBT003
    down = changed(cluster, "node3", running=Seen(Running(up=False, how="refused"), "INFO"))
    assert "1 account" in only("AC013", replace(down, accounts=cluster.accounts)).title
