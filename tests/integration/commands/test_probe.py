"""`probe` on real clusters: healthy, with the limits of tenants, interrupted, and broken."""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import jsonschema
import pytest

from symphony_doctor.diagnosis.probe.bucket import TemporaryBucket, new_name
from symphony_doctor.diagnosis.probe.client import Client
from symphony_doctor.formats.nats.jwt import JetStreamLimits
from symphony_doctor.lab import buckets, identity, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.model.probe import BUCKET_PREFIX
from symphony_doctor.output.reports import FORMATS, json_v1
from symphony_doctor.sources.channel import Channel
from symphony_doctor.sources.collect import public_address
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.credentials import Tls, creds_file
from tests.support.diagnosing import Doctor
from tests.support.how_to import Documented
from tests.support.probing import (
    add_key,
    add_tenant,
    arguments,
    halfway,
    probe,
    probe_streams,
    refusing_port,
    relay,
    statuses,
)
from tests.support.program import doctor
from tests.support.servers import MIDDLE, OLDEST, server_of

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")
PASSED = {each: {"passed"} for each in NODES}
Broken = Callable[..., tuple[Lab, MadeFault]]


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    made = asyncio.run(Lab.create(tmp_path_factory.mktemp("probe") / "lab", user_accounts=1))
    yield made
    asyncio.run(made.stop())


def limits(**more: int) -> JetStreamLimits:
    return JetStreamLimits(**{"mem_storage": -1, "disk_storage": -1, "streams": -1, "consumer": -1, **more})


@pytest.mark.quick
def test_pr001_absent_and_pr002_absent_and_pr003_absent_and_pr004_absent(lab: Lab) -> None:
    """With one node's directory alone, every step passes through each node, by NATS and by WebSocket."""
    urls = [lab.nodes[1].client_url, f"ws://127.0.0.1:{lab.nodes[2].websocket_port}"]
    done = probe(lab, *(word for each in urls for word in ("--url", each)))
    assert (done.status, done.codes) == (0, set())
    assert statuses(done) == {each: {"passed"} for each in (*NODES, *urls)}
    results = done.report["probe"]
    assert [each["node"] for each in results["clients"]] == [*NODES, "node2", "node3"]
    assert all(list(each["messages"]) == [*NODES, *urls] for each in results["clients"])
    assert (results["bucket"]["replicas"], results["bucket"]["remove"]["status"]) == (3, "passed")
    assert results["account"] == lab.keys.identity.symphony.key
    assert asyncio.run(probe_streams(lab)) == []
    jsonschema.validate(done.report, json_v1.schema())


def test_the_screen_has_the_matrix(lab: Lab) -> None:
    done = doctor(*arguments(lab))
    lines = done.out.splitlines()
    assert (done.status, lines[-1]) == (0, "Probe passed through 3 nodes."), done.out
    times = [line.split()[2:] for line in lines if line.split()[1:2] in ([each] for each in NODES)]
    assert [len([float(each) for each in row]) for row in times] == [6, 6, 6]


@pytest.mark.parametrize("name", sorted(FORMATS))
def test_every_format_of_run(lab: Lab, name: str) -> None:
    # without the bucket, which the format does not depend on
    done = doctor(*arguments(lab, "--format", name, "--select", "PR001,PR002"))
    assert done.status == 0, done.out + done.err
    assert done.out


def test_an_api_key_and_one_address_reach_all_nodes(lab: Lab, documented: Documented, tmp_path: Path) -> None:
    key = asyncio.run(add_tenant(lab, "strict", limits(max_bytes_required=True, disk_max_stream_bytes=4096)))
    url = lab.nodes[0].client_url
    more = ("--json", "--timeout", "60s")
    names = {"nats://node1:4222": url, "api-key.creds": key}
    assert statuses(documented.run("probe --server", tmp_path, names=names, more=more)) == PASSED
    done = doctor("probe", "-s", url, "--creds", lab.system_credentials, "--creds", key, *more)
    assert (done.status, statuses(done)) == (0, PASSED), done.out
    done = doctor("probe", "--url", url, "--creds", key, *more)
    assert (done.status, statuses(done)) == (0, PASSED | {url: {"passed"}}), done.out
    assert asyncio.run(probe_streams(lab, "strict")) == []


def test_an_account_without_disk_gets_a_bucket_in_memory(lab: Lab) -> None:
    tiers = JetStreamLimits(tiers=(("R3", limits(disk_storage=0)),))
    done = probe(lab, "--creds", asyncio.run(add_tenant(lab, "memory", tiers)))
    assert (done.status, done.report["probe"]["bucket"]["storage"]) == (0, "memory")


@pytest.mark.parametrize(
    ("name", "jetstream", "deny"),
    [
        ("small", limits(disk_storage=1000), ()),
        ("single", JetStreamLimits(tiers=(("R1", limits()),)), ()),
        ("plain", None, ()),
        ("keeper", limits(), ("$JS.API.STREAM.DELETE.*",)),
    ],
    ids=["no space", "no tier", "no JetStream", "may not delete"],
)
def test_pr003_near_miss_limits_of_a_tenant(
    lab: Lab, name: str, jetstream: JetStreamLimits | None, deny: tuple[str, ...]
) -> None:
    """An account or an API key that does not allow the bucket is not a fault of the cluster."""
    done = probe(lab, "--creds", asyncio.run(add_tenant(lab, name, jetstream, deny=deny)))
    assert (done.status, done.codes) == (3, set())
    assert [done.check(each)["status"] for each in ("PR001", "PR002", "PR003")] == ["passed", "passed", "skipped"]
    assert jetstream is None or asyncio.run(probe_streams(lab, name)) == []


def test_pr001_near_miss_credentials_of_another_cluster(lab: Lab, tmp_path: Path) -> None:
    """Credentials that no server accepts say nothing about the cluster."""
    stranger = identity.create_user_account(identity.create_identity(), "stranger")
    layout.write_private(tmp_path / "stranger.creds", identity.credentials(stranger, "stranger"))
    done = probe(lab, "--creds", tmp_path / "stranger.creds")
    assert (done.status, done.codes) == (3, set())
    assert "no server accepts the credentials" in done.check("PR001")["reason"]


def test_without_a_user_it_names_what_it_needs(lab: Lab) -> None:
    done = doctor(*arguments(lab, "--no-seeds", "--creds", lab.system_credentials))
    assert done.status == 3
    assert "cirata nats credentials" in " ".join(done.out.split())


@pytest.mark.extended
def test_pr001_fault_public_address_refuses(lab: Lab) -> None:
    """Nothing listens on the public address, while all nodes work."""
    with refusing_port() as port:
        url = f"nats://127.0.0.1:{port}"
        done = probe(lab, "--url", url)
    assert (done.status, [each["subject"]["name"] for each in done.report["findings"]]) == (1, [url])
    assert statuses(done) == PASSED | {url: {"failed", "not tried"}}


@pytest.mark.parametrize(
    ("number", "status"),
    [(signal.SIGINT, 130), (signal.SIGTERM, 143), (signal.SIGHUP, 129)],
    ids=["Ctrl-C", "TERM", "HUP"],
)
def test_an_interrupt_removes_the_bucket(lab: Lab, number: signal.Signals, status: int) -> None:
    async def scenario() -> None:
        async with halfway(lab) as running:
            assert len(await probe_streams(lab)) == 1
            assert (await running.end(number)).status == status
        assert await probe_streams(lab) == []

    asyncio.run(scenario())


def test_pr004_near_miss_the_bucket_of_a_running_probe(lab: Lab) -> None:
    """A second probe leaves the bucket of a running one alone, and both pass."""

    async def scenario() -> None:
        async with halfway(lab) as first:
            before = await probe_streams(lab)
            second = await asyncio.to_thread(probe, lab)
            assert (second.status, second.report["probe"]["bucket"]["leftovers"]) == (0, {})
            assert await probe_streams(lab) == before
            assert (await first.end()).status == 0
        assert await probe_streams(lab) == []

    asyncio.run(scenario())


def test_probes_take_turns_for_the_last_stream_of_an_account(lab: Lab) -> None:
    async def scenario() -> None:
        key = await add_tenant(lab, "last", limits(streams=1))
        async with halfway(lab, "--creds", key) as first, lab.client("last") as client:
            requests = await client.subscribe("$JS.API.STREAM.CREATE.*")
            await client.flush()
            second = asyncio.create_task(asyncio.to_thread(probe, lab, "--creds", key))
            for _ in range(2):
                await requests.next_msg(timeout=60)
            assert ((await first.end()).status, (await second).status) == (0, 0)

    asyncio.run(scenario())


def test_an_interrupt_during_the_creation_removes_the_bucket(lab: Lab) -> None:
    """The only connection is held back while it asks for the bucket, and the request arrives after Ctrl-C."""

    async def scenario() -> None:
        async with relay(lab, b"PUB $JS.API.STREAM.CREATE") as held:
            user = creds_file(lab.credentials_of("symphony"))
            channel = Channel(public_address(held.url), Tls().context())
            await channel.open(Deadline.after(60))
            await channel.log_in(user, Deadline.after(60), headers=True, no_responders=True)
            client = Client(channel, user, 60)
            bucket = TemporaryBucket(new_name(), 3)
            await client.start()
            creating = asyncio.create_task(bucket.create(client))
            await asyncio.wait_for(held.reached.wait(), 60)
            creating.cancel()
            held.release.set()
            await bucket.remove(lambda: client)
            await client.close()
        assert (bucket.result.create.is_passed, bucket.result.remove.is_passed) == (True, True)
        assert await probe_streams(lab) == []

    asyncio.run(scenario())


def test_the_next_probe_removes_the_bucket_of_a_killed_one_and_no_other(lab: Lab) -> None:
    """The account allows no further stream until the leftover is gone."""
    foreign = [f"KV_{BUCKET_PREFIX}{'0' * 16}", f"KV_{BUCKET_PREFIX}notes"]

    async def scenario() -> None:
        key = await add_tenant(lab, "counted", limits(streams=3))
        async with lab.client("counted") as client:
            await buckets.create_streams(client, [buckets.bucket_config(each, 3) for each in foreign])
        async with halfway(lab, "--creds", key) as running:
            await running.end(signal.SIGKILL)
        (left,) = set(await probe_streams(lab, "counted")) - set(foreign)
        done = await asyncio.to_thread(probe, lab, "--creds", key)
        assert (done.status, list(done.report["probe"]["bucket"]["leftovers"])) == (0, [left.removeprefix("KV_")])
        assert sorted(await probe_streams(lab, "counted")) == foreign

    asyncio.run(scenario())


@pytest.mark.extended
def test_pr004_fault_a_leftover_that_the_user_may_not_remove(lab: Lab) -> None:
    """A killed probe has left its bucket, and the next user may delete every stream but that."""

    async def scenario() -> None:
        key = await add_tenant(lab, "denied", limits())
        async with halfway(lab, "--creds", key) as running:
            await running.end(signal.SIGKILL)
        (left,) = await probe_streams(lab, "denied")
        account = next(each for each in lab.keys.users if each.name == "denied")
        other = add_key(lab, account, "restricted", deny=[f"$JS.API.STREAM.DELETE.{left}"])
        done = await asyncio.to_thread(probe, lab, "--creds", other)
        assert (done.status, done.codes) == (0, {"PR004"})
        # the remedy
        assert (await asyncio.to_thread(probe, lab, "--creds", key)).codes == set()
        assert await probe_streams(lab, "denied") == []

    asyncio.run(scenario())


def test_run_says_nothing_about_the_bucket(lab: Lab) -> None:
    """Not even about one from the time before the cluster had three nodes."""
    name = f"KV_{BUCKET_PREFIX}{'1' * 16}"

    async def scenario() -> None:
        async with lab.client("symphony") as client:
            await buckets.create_streams(client, [buckets.bucket_config(name, 1)])
            async with halfway(lab) as running:
                _, report = await asyncio.to_thread(Doctor(lab).run, "both", "--timeout", "60s")
                await running.end()
            await buckets.request(client, f"STREAM.DELETE.{name}", {}, within=60)
        assert BUCKET_PREFIX not in json.dumps(report["findings"])
        assert "JS001" in {each["code"] for each in report["checks"]}
        assert not [each for each in report["checks"] if each["code"].startswith("PR")]

    asyncio.run(scenario())


def test_pr001_fault_and_pr002_near_miss(start_broken: Broken) -> None:
    """A node is down: its login fails, and the messages that it cannot receive are not a further finding."""
    lab, fault = start_broken("dead-node")
    nodes = [word for each in lab.nodes for word in ("--node", each.directory)]
    done = doctor("probe", *nodes, "--json", "--timeout", "60s", "--select", "PR001,PR002")
    (finding,) = done.report["findings"]
    assert (done.status, finding["code"], finding["nodes"]) == (1, "PR001", list(fault.nodes))
    assert finding["remedies"][0]["commands"][0].startswith("symphony-doctor run --node")


@pytest.mark.extended
def test_pr002_fault_the_public_address_cuts_the_connection(lab: Lab) -> None:
    """A load balancer accepts the login, and closes the connection at the first message."""

    async def scenario() -> None:
        async with relay(lab, b"PUB _INBOX") as cutting:
            cutting.is_cutting = True
            done = await asyncio.to_thread(probe, lab, "--url", cutting.url)
        roots = [(each["code"], each["subject"]["name"]) for each in done.report["findings"] if not each["cause"]]
        assert (done.status, roots) == (1, [("PR002", cutting.url)])
        assert await probe_streams(lab) == []

    asyncio.run(scenario())


def test_pr002_fault_route_partition(start_broken: Broken) -> None:
    """Two nodes have no route to each other, and both have one to the third."""
    lab, fault = start_broken("route-partition")
    # only a timeout shows a lost message
    done = probe(lab, "--select", "PR002", "--timeout", "15s")
    (finding,) = done.report["findings"]
    assert (done.status, finding["code"], sorted(finding["nodes"])) == (1, "PR002", sorted(fault.nodes))


@pytest.mark.extended
def test_pr003_fault_no_space_on_the_server(start: Callable[..., Lab]) -> None:
    """A stream of a tenant reserves all storage of the server, and the probe passes once it is gone."""
    lab = start(1, user_accounts=1)

    async def request(subject: str, body: dict[str, object]) -> None:
        async with lab.client("alice") as client:
            await buckets.request(client, subject, body, within=60)

    asyncio.run(request("STREAM.CREATE.HUGE", {"name": "HUGE", "max_bytes": 2**30}))
    done = probe(lab)
    assert (done.status, done.codes) == (1, {"PR003"})
    assert "insufficient storage" in done.findings("PR003")[0]["detail"]
    asyncio.run(request("STREAM.DELETE.HUGE", {}))
    assert probe(lab).status == 0


@pytest.mark.parametrize(("nodes", "version"), [(1, "newest"), (5, "newest"), (3, OLDEST), (3, MIDDLE)])
def test_other_sizes_and_versions_with_tls(start: Callable[..., Lab], nodes: int, version: str) -> None:
    lab = start(nodes, server_of(version), tls=True)
    done = probe(lab)
    assert (done.status, done.report["probe"]["bucket"]["replicas"]) == (0, nodes)
    assert list(statuses(done).values()) == [{"passed"}] * nodes


def test_a_tenant_near_its_limit_of_connections_keeps_them(lab: Lab) -> None:
    async def scenario() -> None:
        key = await add_tenant(lab, "crowded", limits(), connections=3)
        async with lab.client("crowded", "node1") as one, lab.client("crowded", "node2") as other:
            done = await asyncio.to_thread(probe, lab, "--creds", key)
            assert (done.status, done.codes) == (3, set())
            await one.flush()
            await other.flush()
            assert (one.stats["reconnects"], other.stats["reconnects"]) == (0, 0)

    asyncio.run(scenario())
