"""A join leaves no stream directory out without naming it."""

import asyncio
import subprocess
from pathlib import Path

import pytest

from symphony_doctor.changes.jetstream.server_reports import ServerState, StreamRecord
from symphony_doctor.changes.join.context import JoinFailed
from symphony_doctor.changes.join.plan import JoinPlan
from symphony_doctor.changes.join.stored_streams import orphan_warning, require_all_recorded, require_all_served
from symphony_doctor.changes.join.text import plan_lines
from symphony_doctor.common.errors import InputError

from .join_nodes import planned_nodes

ORDERS = StreamRecord("ALICE", "ORDERS", {}, 1, 1, 1)


@pytest.fixture
def primary(tmp_path):
    """Return an instance with a stream of an account that has no JWT."""
    node, *_ = planned_nodes(tmp_path)
    Path(node.before.store, "jetstream/ALICE/streams/ORDERS").mkdir(parents=True)
    Path(node.before.accounts, "OTHER.jwt").touch()
    return node


def test_the_printed_command_sets_the_data_of_a_deleted_account_aside(primary):
    with pytest.raises(InputError, match=r"ORDERS \(account ALICE\)") as refusal:
        asyncio.run(require_all_served(primary, ()))
    subprocess.run(["/bin/sh", "-c", str(refusal.value).splitlines()[-1]], check=True)
    asyncio.run(require_all_served(primary, ()))
    assert Path(primary.before.store, "jetstream.ALICE/streams/ORDERS").is_dir()


def test_a_directory_in_use_is_moved_only_after_a_restart(primary):
    with pytest.raises(InputError, match="Otherwise restart node1, then move"):
        asyncio.run(require_all_served(primary, [ORDERS]))


def test_a_renewed_account_joins_once_its_streams_are_loaded(primary):
    Path(primary.before.accounts, "ALICE.jwt").touch()
    with pytest.raises(InputError, match=r"does not serve: ORDERS.*restart it"):
        asyncio.run(require_all_served(primary, ()))
    asyncio.run(require_all_served(primary, [ORDERS]))
    assert not asyncio.run(orphan_warning([primary]))


def test_the_plan_for_an_existing_cluster_names_the_streams(primary):
    state = ServerState("node1", "ID", "2.15.1", "node1", (), 3, is_clustered=True)
    plan = JoinPlan((primary,), grows=True, state=state, warning=asyncio.run(orphan_warning([primary])))
    assert "ORDERS (account ALICE)" in " ".join(plan_lines(plan, "1"))


def test_the_disk_of_the_stopped_primary_is_compared_with_the_record():
    require_all_recorded("node1", ["ALICE/streams/ORDERS", "ALICE/streams/ORDERS/obs/billing"], [ORDERS])
    with pytest.raises(JoinFailed, match=r"ORDERS \(account BOB\)"):
        require_all_recorded("node1", ["BOB/streams/ORDERS"], [ORDERS])
