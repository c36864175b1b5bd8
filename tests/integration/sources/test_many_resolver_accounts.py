"""With many accounts, a diagnosis makes no server verify all its JWTs, and still finds each that is missing."""

import asyncio
import resource

import pytest

from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.lab import control, sample_data
from symphony_doctor.lab.faults import common
from symphony_doctor.sources.nats.many_accounts import MANY_ACCOUNTS
from tests.support.diagnosing import Doctor
from tests.support.servers import NEWEST, OLDEST, server_of

pytestmark = pytest.mark.cluster


async def add_users(lab):
    names = [f"many{number}" for number in range(MANY_ACCOUNTS)]
    async with lab.system_client() as system:
        for name in names:
            lab.add_account(name)
            await control.push_account(system, lab.keys.users[-1].jwt, expect=3)
    await for_each(lambda name: sample_data.load_account(lab, name), names, 4)


def views(lab):
    """Return the arguments for a doctor with the files of no node, of node1, and of all nodes."""
    doctor = Doctor(lab)
    one_node = ["--node", str(lab.node("node1").directory), "--creds", str(lab.system_credentials)]
    return {"none": doctor.arguments("nats"), "node1": one_node, "all": doctor.arguments("both")}


def diagnose(lab, arguments):
    """Return the findings on accounts, and how often the resolvers were made to go through all their JWTs."""
    system_key = lab.keys.identity.system.key.encode()
    walks = []

    async def note(message):
        if message.subject == "$SYS.REQ.CLAIMS.LIST" or message.data.startswith(system_key + b"|"):
            walks.append(message.subject)

    async def watch():
        async with lab.system_client() as system:
            for subject in ("$SYS.REQ.CLAIMS.LIST", "_INBOX.>"):
                await system.subscribe(subject, cb=note)
            await control.ping(system, "VARZ", expect=len(lab.urls()))
            _, report = await asyncio.to_thread(Doctor(lab).run_with, *arguments, "--select", "AC001,AC010")
            await system.drain()
        return report

    report = asyncio.run(watch())
    return [(each["code"], each["nodes"]) for each in report["findings"]], len(walks)


def push_idle_account(lab, expect):
    async def push():
        async with lab.system_client() as system:
            await control.push_account(system, lab.keys.users[-1].jwt, expect=expect)

    key = lab.add_account("idle")
    asyncio.run(push())
    return key


@pytest.mark.parametrize("version", [pytest.param(NEWEST, marks=pytest.mark.extended), OLDEST])
def test_resolvers_list_their_accounts_only_if_these_differ(start, version):
    lab = start(server=server_of(version), finish=add_users)
    for name, arguments in views(lab).items():
        assert diagnose(lab, arguments) == ([], 0), name

    # no server has loaded this account, so only its file or one resolver's pack shows it
    push_idle_account(lab, expect=3)
    assert diagnose(lab, views(lab)["node1"]) == ([], 0)
    assert diagnose(lab, views(lab)["none"]) == ([], 1)

    common.jwt_file(lab, "node2", lab.keys.users[0].key).unlink()
    for name, arguments in views(lab).items():
        assert diagnose(lab, arguments)[0] == [("AC001", ["node2"])], name


def test_an_unused_account_that_only_unread_nodes_have_is_found(start):
    lab = start(finish=add_users)
    key = push_idle_account(lab, expect=3)
    common.jwt_file(lab, "node1", key).unlink()

    assert diagnose(lab, views(lab)["node1"])[0] == [("AC001", ["node1"])]


def test_a_stopped_server_is_not_awaited_and_an_unreadable_resolver_is_found(start):
    lab = start(finish=add_users)
    asyncio.run(lab.stop_node("node3"))
    assert diagnose(lab, views(lab)["node1"]) == ([], 0)

    pid = lab.node("node2").pid
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        access = ("--server", lab.node("node1").client_url, "--creds", str(lab.system_credentials))
        _, report = Doctor(lab).run_with(*access, "--select", "AC001,AC010")
    finally:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
    assert [each["title"] for each in report["findings"]] == ["The resolver on node2 lists no accounts"]
