"""Real servers that run with other values than their files have, or with the defaults of their version."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import time
from contextlib import suppress

import pytest
from nats.js.errors import NoStreamResponseError

from symphony_doctor.common.polling import poll
from symphony_doctor.lab import buckets, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults.common import edit_nats_config
from tests.support.diagnosing import Doctor
from tests.support.fixing import Repairer
from tests.support.program import lab_service
from tests.support.servers import NEWEST, OLDEST, server_of

pytestmark = pytest.mark.cluster

SETTINGS = {
    "max_connections": ("max_conn: 500", "max_connections: 600"),
    "max_subscriptions": ("max_subs: 5000", "max_subscriptions: 6000"),
    "max_payload": ("max_payload: 2MB", "max_payload: 2M"),
    "max_pending": ("max_pending: 32MB", "max_pending: 33MB"),
    "max_control_line": ("max_control_line: 8KB", "max_control_line: 9000"),
    "ping_max": ("ping_max: 3", "ping_max: 4"),
    "ping_interval": ('ping_interval: "1m30s"', 'ping_interval: "91s"'),
    "write_deadline": ('write_deadline: "2500ms"', "write_deadline: 3"),
}
"""Two values of each setting, in different spellings."""


def findings(lab, *codes):
    return Doctor(lab).run("both", "--select", ",".join(codes))[1]["findings"]


def request(lab, subject, body=None):
    async def send():
        async with Lab.open(lab.root).client("alice") as client:
            return await buckets.request(client, subject, body, within=60)

    return asyncio.run(send())


def restart(lab, *names):
    for name in names:
        asyncio.run(Lab.open(lab.root).restart_node(name))


def set_arguments(lab, name, arguments):
    lab = Lab.open(lab.root)
    lab.node_state(name).arguments = arguments
    lab.save()


def repair(lab, *arguments):
    done = Repairer(lab).fix("--yes", "--restart", "--temporary-keys", "--service", lab_service(lab.root), *arguments)
    print(done.stdout, done.stderr)  # noqa: T201
    return done


@pytest.fixture
def start_detached(start):
    """Like ``start``, for a lab whose nodes the doctor restarts."""
    labs = []

    def begin(**options):
        labs.append(start(detached=True, user_accounts=1, **options))
        return labs[-1]

    yield begin
    for lab in labs:
        asyncio.run(Lab.open(lab.root).stop())


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
def test_each_changed_setting_is_named_with_its_origin(start_detached, version):
    lab = start_detached(nodes=1, server=server_of(version))
    config = lab.node("node1").directory / "nats.config"
    included = config.with_name("limits.conf")
    included.write_text("\n".join(first for first, _ in SETTINGS.values()))
    config.write_text(f"{config.read_text()}\ninclude limits.conf\n")
    restart(lab, "node1")
    assert findings(lab, "CF011", "CF018") == []

    included.write_text("\n".join(second for _, second in SETTINGS.values()))
    assert {found["subject"]["name"] for found in findings(lab, "CF011", "CF018")} == {
        f"node1/{key}" for key in SETTINGS
    }

    time.sleep(1)  # the times of files are whole seconds, and this one must be later than the start
    config.touch()
    (pending,) = findings(lab, "CF011", "CF018")
    assert pending["code"] == "CF011"
    assert {entry["expected"].split()[0] for entry in pending["evidence"]} - {"config_digest"} == SETTINGS.keys()

    edit_nats_config(lab, "node1", "server_name: node1", "server_name: other")
    Lab.open(lab.root).node_state("node1").process.send(signal.SIGHUP)
    time.sleep(1)
    assert "config reload not supported for" in findings(lab, "CF011")[0]["detail"]
    edit_nats_config(lab, "node1", "server_name: other", "server_name: node1")
    restart(lab, "node1")
    assert findings(lab, "CF011", "CF018") == []


@pytest.mark.parametrize(("option", "symptom"), [("--name node2", "RT004"), ("--cluster_name=other", "RT001")])
def test_cf018_fault_an_option_replaces_a_name(start_detached, option, symptom):
    """node3 starts with a name on its command line, and its nats.config is right."""
    lab = start_detached()
    set_arguments(lab, "node3", option.split())
    restart(lab, "node3")
    time.sleep(5)

    cause, related = findings(lab, "CF018", symptom)
    assert (cause["code"], cause["severity"], cause["nodes"]) == ("CF018", "error", ["node3"])
    assert (related["code"], related["cause"]) == (symptom, cause["id"])
    assert cause["remedies"][0]["title"].startswith(f"Remove {option.replace('=', ' ')} from the command")
    before = [node.pid for node in Lab.open(lab.root).nodes]
    assert repair(lab).returncode == 1
    assert [node.pid for node in Lab.open(lab.root).nodes] == before

    set_arguments(lab, "node3", [])
    restart(lab, "node3")
    asyncio.run(sample_data.wait_healthy(Lab.open(lab.root)))
    assert findings(lab, "CF018", symptom) == []


def test_an_edit_that_a_reload_refused_is_put_back_and_not_loaded(start_detached):
    lab = start_detached(server=server_of(OLDEST), mirror_replicas=3)
    time.sleep(1)  # the doctor reads the time of a file in whole seconds
    edit_nats_config(lab, "node2", "max_file: 1GB", "max_file: 100MB")
    assert lab.node_state("node2").process.send(signal.SIGHUP)
    time.sleep(3)

    (found,) = findings(lab, "CF011")
    revert, load = found["remedies"]
    assert found["title"] == "The server of node2 refused to reload nats.config"
    assert revert["title"].startswith("Set jetstream.max_file back to 1")
    assert load["title"].endswith("If: the edit is intended")

    repair(lab, "--select", found["id"])
    assert findings(lab, "CF003", "CF011") == []


def test_an_edit_below_the_reserved_size_is_put_back_before_any_restart(start_detached):
    lab = start_detached(mirror_replicas=3)
    request(lab, "STREAM.CREATE.ORDERS", {"name": "ORDERS", "num_replicas": 3, "max_bytes": 500 << 20})
    time.sleep(1)  # the doctor reads the time of a file in whole seconds
    for node in lab.nodes:
        edit_nats_config(lab, node.name, "max_file: 1GB", "max_file: 100MB")

    found = findings(lab, "CF003")
    assert [each["title"] for each in found] == [
        f"jetstream.max_file on {node.name} would be lower than the reserved size" for node in lab.nodes
    ]
    done = repair(lab, "--select", ",".join(each["id"] for each in found))
    assert "set jetstream.max_file" not in done.stdout.partition("done: Restart")[2]
    assert findings(lab, "CF003", "JS040") == []


def test_a_restart_that_did_not_help_is_not_repeated(start_detached):
    """Each start rewrites nats.config afterwards, as a configuration manager can."""
    lab = start_detached(mirror_replicas=3)
    config = lab.node("node2").directory / "nats.config"
    time.sleep(1)  # the doctor reads the time of a file in whole seconds
    config.write_text(f"{config.read_text()}\nmax_payload: 1MB\n")
    script = lab.root / "rewriting"
    start_it = lab_service(lab.root).format(action="$1", directory="$2")
    script.write_text(f"sed -i /max_payload/d {config}\n{start_it}\nsleep 2\necho 'max_payload: 1MB' >> {config}\n")
    doctor = Repairer(lab)

    first = repair(lab, "--service", f"sh {script} {{action}} {{directory}}")
    assert first.stdout.count("done: Restart node2") == 1
    screen = " ".join(doctor.call("run", *doctor.arguments("both")).stdout.split())
    for text in (" ".join(first.stdout.split()), screen):
        assert "`fix` restarted node2 at" in text
        assert "Fix: Look for the cause in the log of node2" in text
        assert "symphony-doctor fix" not in text
    assert "done: Restart node2" not in repair(lab).stdout

    config.write_text(config.read_text() + "# corrected\n")
    assert "done: Restart node2" in repair(lab).stdout
    assert findings(lab, "CF011") == []


def publish(lab, count):
    async def send():
        async with Lab.open(lab.root).client("alice") as client:
            for _ in range(count):
                async for _attempt in poll(60):
                    # without a leader, no server has received the message
                    with suppress(NoStreamResponseError):
                        await client.jetstream().publish("ORDERS", b"order", timeout=10)
                        break

    asyncio.run(send())


def copies(lab):
    async def read(name):
        async with Lab.open(lab.root).system_client(name) as system:
            options = json.dumps({"accounts": True, "streams": True, "server_name": name}).encode()
            data = json.loads((await system.request("$SYS.REQ.SERVER.PING.JSZ", options, timeout=10)).data)["data"]
        streams = [stream for account in data["account_details"] for stream in account.get("stream_detail", ())]
        return next((stream["state"]["messages"] for stream in streams if stream["name"] == "ORDERS"), None)

    return [asyncio.run(read(node.name)) for node in lab.nodes]


def test_js040_fault_a_lower_limit_keeps_all_servers_from_loading_a_stream(start_detached):
    """Clients write during the rolling restart, so node1 has an older copy. It must not be the first to return."""
    lab = start_detached(server=server_of(OLDEST), mirror_replicas=3)
    request(lab, "STREAM.CREATE.ORDERS", {"name": "ORDERS", "num_replicas": 3, "max_bytes": 500 << 20})
    publish(lab, 20)
    for node in lab.nodes:
        edit_nats_config(lab, node.name, "max_file: 1GB", "max_file: 100MB")
        time.sleep(7)  # the meta leader deletes a stream that fails within 5 s of its creation
        restart(lab, node.name)
        time.sleep(12)
        if node.name == "node1":
            publish(lab, 10)

    by_code = {found["code"]: found for found in findings(lab, "CF003", "JS040", "SV004")}
    assert by_code["JS040"]["nodes"] == ["node1", "node2", "node3"]
    assert "insufficient storage resources" in by_code["JS040"]["detail"]
    assert (by_code["JS040"]["cause"][:5], by_code["SV004"]["cause"][:5]) == ("CF003", "JS040")
    assert "done: Restart" not in repair(lab).stdout

    for node in lab.nodes:
        edit_nats_config(lab, node.name, "max_file: 100MB", "max_file: 1GB")
    output = repair(lab).stdout
    assert re.findall(r"done: Restart (node.)", output) == ["node2", "node3", "node1"]
    # the new Raft log lacks the messages that node1 has missed
    for offered in re.findall(r"fix --select (JS016-\w+)", output)[:1]:
        assert repair(lab, "--select", offered).returncode == 0
    assert copies(lab) == [30, 30, 30]
    publish(lab, 1)
    for node in lab.nodes:
        restart(lab, node.name)
        asyncio.run(sample_data.wait_healthy(Lab.open(lab.root)))
    assert copies(lab) == [31, 31, 31]


def add_consumers(lab, numbers):
    async def create():
        async with Lab.open(lab.root).client("alice") as client:
            for number in numbers:
                body = {"stream_name": "EVENTS", "config": {"durable_name": f"c{number}", "num_replicas": 1}}
                await buckets.request(client, f"CONSUMER.CREATE.EVENTS.c{number}", body, within=60)

    asyncio.run(create())


def test_co008_fault_consumers_on_all_servers_count(start_detached):
    """A stream has 1,000 consumers with one replica, spread over three servers."""
    lab = start_detached()
    request(lab, "STREAM.CREATE.EVENTS", {"name": "EVENTS", "num_replicas": 3})
    add_consumers(lab, range(1000))
    (found,) = findings(lab, "CO008")
    assert "EVENTS has 1,000 consumers" in found["title"]
    assert "default limit is 1,000" in found["title"]
    assert "a default of this version" in found["detail"]
    assert repair(lab, "--select", found["id"]).returncode == 0
    add_consumers(lab, [1000])


def test_sv020_fault_is_named_before_an_upgrade(start_detached):
    """A server of 2.11 has a stream with 1,020 consumers, and has logged a request with an unknown field."""
    lab = start_detached(nodes=1, server=server_of("2.11.11"))
    request(lab, "STREAM.CREATE.EVENTS", {"name": "EVENTS", "no_such_field": 1})
    add_consumers(lab, range(1020))
    assert sorted(found["detail"] for found in findings(lab, "SV020")) == [
        "This affects account alice.",
        "This affects stream EVENTS of account alice (1,020 consumers).",
    ]
    doctor = Repairer(lab)
    assert "From 2.15 on" in doctor.call("run", "-v", *doctor.arguments("both")).stdout
    plan = ("restart", "--dry-run", "--service", lab_service(lab.root), *doctor.arguments("both"))
    assert "WARNING, if this is an upgrade: From 2.15 on" in doctor.call(*plan, "--run", "true").stdout
    assert "WARNING" not in doctor.call(*plan).stdout
