"""Every form of `nats` command that checks print, pasted into the oldest supported command line and the newest.

A command works and changes only what it says. If it names a version, the oldest fails and changes nothing.
``OLDEST_NATS_CLI`` is the path of version 0.2.2.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace
from symphony_doctor.checks.common.consumers import ConsumerReading
from symphony_doctor.checks.remedies import backups
from symphony_doctor.checks.remedies.commands import nats, peer_removal, push_commands, report, rescue, show
from symphony_doctor.checks.remedies.mirrors import accept_alike, purge_removed, set_ttl
from symphony_doctor.checks.remedies.recreating import recreate_mirror
from symphony_doctor.checks.remedies.redelivery import deliver_again
from symphony_doctor.checks.remedies.scaling import config_of

from symphony_doctor.diagnosis.engine.run import run
from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.blocks import blocks_of
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.jetstream import Delivery
from symphony_doctor.model.steps import AnyStep, Nats
from symphony_doctor.remedies.nats_versions import keeping_settings
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.remedies.stream_edit import edit_stream
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import USER, healthy, installed_checks, stream_state
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot, new_secrets
from tests.measure.remedies.hosts import find_nats
from tests.support.broken_clusters import broken_clusters
from tests.unit.checks.message_flows import consumer, having, stream
from tests.unit.checks.stream_states import plus

PROGRAMS = {"oldest": os.environ.get("OLDEST_NATS_CLI"), "newest": find_nats()}

OWN = {"max_age": 10**15, "max_bytes": 10**7, "description": "kept", "metadata": {"owner": "billing"}}
STREAMS = {
    "KV_plain": buckets.bucket_config("KV_plain", 1),
    "KV_own": buckets.bucket_config("KV_own", 1) | OWN | {"max_msgs_per_subject": 10},
    "orders": OWN | {"max_msgs": 100, "compression": "s2", "allow_msg_ttl": True, "discard": "new"},
    "silent": {"no_ack": True},
    "atomic": {"allow_atomic": True},
    "fast": {"allow_batched": True},
    "led": {"num_replicas": 3},
    "KV_view": buckets.bucket_config("KV_view", 1)
    | {"subjects": [], "mirror": {"name": "KV_plain"}, "mirror_direct": True},
    "copy": OWN | {"subjects": [], "mirror": {"name": "orders"}},
}
MESSAGES = 5
_AS_STORED = {"retention": "limits", "max_msgs": -1, "max_consumers": -1}

Streams = dict[str, dict[str, Any]]


class Paste(NamedTuple):
    """Steps for one block, and the settings that they change, by stream."""

    steps: tuple[AnyStep, ...]
    changes: Streams = {}  # noqa: RUF012 - never changed
    says: str = ""
    """a part of the output"""
    is_refused: bool = False
    """a healthy cluster does not do it: ``says`` shows that the command line understood it"""


def pastes(cluster: Cluster, account: str, system: str, store: str) -> Iterator[Paste]:
    """Yield a paste for every form. ``store`` has the directories of the streams, and ``a.jwt`` is an account JWT."""

    def edit(name: str, option: str, key: str, value: int) -> Paste:
        config = config_of(cluster, StreamKey(account, name))
        of_bucket = "--max-bucket-size" if option == "--max-bytes" else None
        return Paste((edit_stream(name, config, option, value, bucket_option=of_bucket),), {name: {key: value}})

    for name in ("orders", "atomic"):
        key = StreamKey(account, name)
        saved = (backups.back_up_stream(cluster, key), *backups.require_backups([key]))
        again = (nats("stream", "rm", name=name, options=("-f",)), backups.restore_stream(cluster, key))
        # it has one replica, so a later step adds the others
        yield Paste((*saved, *again))
    every = [StreamKey(account, name) for name in STREAMS]
    # without the streams that have newer settings, it is the form for all versions
    for known in (healthy(), cluster):
        (saving,) = backups.back_up_streams("", known, Node("node1"), every, whole_accounts=True)
        yield Paste((replace(saving, heading="", node=None, account=None), *backups.require_backups(every)))
    for name in ("KV_plain", "KV_own", "silent", "fast"):
        yield edit(name, "--replicas", "num_replicas", 3)
    for name in ("KV_own", "orders", "atomic"):
        yield edit(name, "--max-bytes", "max_bytes", 2 * 10**7)
    yield edit("orders", "--max-msgs", "max_msgs", 200)
    yield edit("orders", "--max-consumers", "max_consumers", 2000)
    for name in ("orders", "atomic", "fast"):
        add = nats("stream", "add", name=name, options=("--config", f"{store}/{name}/meta.inf", "--replicas", "1"))
        add = keeping_settings(add, config_of(cluster, StreamKey(account, name)))
        yield Paste((add,), says="already in use with a different configuration", is_refused=True)
    yield Paste((nats("consumer", "add", "led", name="reader", options=("--config", f"{store}/consumer.inf")),))
    yield from _of_accounting(cluster, account)
    yield Paste((nats("consumer", "cluster", "step-down", "led", name="reader"),))
    yield Paste((nats("stream", "cluster", "step-down", name="led", options=("--preferred", "LEADER", "-f")),))
    for push in push_commands(f"{store}/a.jwt"):
        yield Paste((push,), says='"code":200')
    yield Paste((peer_removal("absent", "absent"),), says="absent", is_refused=True)
    # without nodes, no version speaks against the remedy
    yield Paste((rescue(replace(cluster, nodes=()), 2)[0].commands[1],), says='"error"')
    yield Paste((Nats(("req", "$JS.API.ACCOUNT.PURGE.ABSENT", ""), is_system=True),), says="account_purge_response")
    yield Paste((Nats(("req", "--replies", "0", "--raw", "$SYS.REQ.CLAIMS.LIST", ""), is_system=True),), says=account)
    for rediagnose in (
        Nats(("server", "list"), is_system=True),
        report("jetstream"),
        report("accounts"),
        report("routes"),
        report("gateways"),
        report("connections", "--sort", "uptime", "--account", system),
        report("connections", "--sort", "in-msgs"),
        report("connections", "--state", "closed", "--host", "node1"),
        show("account", "info"),
        show("sub", "--count", "10", "--wait", "1s", "--raw", "$JS.EVENT.ADVISORY.API"),
        show("stream", "ls", "-a", "--subject", "$KV.plain.>"),
        show("stream", "info", name="KV_own"),
        show("consumer", "report", name="led"),
        show("consumer", "info", "led", name="reader"),
    ):
        yield Paste((rediagnose,))


def _of_accounting(cluster: Cluster, account: str) -> Iterator[Paste]:
    """Yield the forms that deliver messages again, and those that change mirrors."""
    orders, view, copy = (cluster.stream(account, name) for name in ("orders", "KV_view", "copy"))
    assert orders
    assert view
    assert copy
    reader = ConsumerReading(
        "node1", consumer("led", None, "reader"), Delivery(0, filters=("led.*",)), orders, stream("led", 1, 5)
    )
    for remedy in deliver_again(having(), reader):
        yield Paste(remedy.commands)
    yield Paste(recreate_mirror(cluster, copy))
    yield Paste(purge_removed(cluster, view, orders, 1).commands, says='"purged":0')
    yield Paste((set_ttl(view.config, 10**15),), {"KV_view": {"max_age": 10**15}})
    window = replace(copy.config, settings=(("duplicate_window", str(10**18)),))
    yield Paste((set_ttl(window, 10**14),), {"copy": {"max_age": 10**14}})
    yield Paste(accept_alike(cluster, copy, orders).commands, {"copy": {"max_msg_size": 2**26}})
    yield Paste((nats("stream", "edit", name="led", options=("--no-ack", "-f")),), {"led": {"no_ack": True}})
    both = ["orders.>", "former.>"]
    yield Paste((edit_stream("orders", orders.config, "--subjects", ",".join(both)),), {"orders": {"subjects": both}})
    yield Paste((show("stream", "subjects", name="orders"),), says="orders.1")


def forms(step: Nats) -> set[tuple[str, ...]]:
    """Return the command of a step without names from the cluster: alone, and with each of its options."""
    words = step.words
    if words[0] == "req":
        command = ("req", *next(each for each in words if each.startswith("$")).split(".")[:4])
    else:
        is_long = words[1] == "cluster" or words[:2] in {("server", "report"), ("backup", "restore")}
        command = words[: 3 if is_long else 2]
    options = (each for each in (*words, *step.options) if isinstance(each, str) and each.startswith("-"))
    return {command, *((*command, each.partition("=")[0]) for each in options)}


def test_every_printed_form_is_pasted(tmp_path_factory: pytest.TempPathFactory) -> None:
    checks = {each.code: each for each in installed_checks()}
    printed = {
        form
        for (code, _), cluster in broken_clusters(tmp_path_factory).items()
        for finding in run([checks[code]], cluster)[0].findings
        for remedy in finding.remedies
        for step in remedy.procedure or remedy.commands
        if isinstance(step, Nats)
        for form in forms(step)
    }
    settings = {"KV_own": "max_age", "silent": "no_ack", "atomic": "allow_atomic", "fast": "allow_batched"}
    cluster = healthy()
    for name, config in STREAMS.items():
        state = stream_state(name, USER, ("node1",))
        own = ((settings[name], "1000000000000" if name == "KV_own" else "true"),) if name in settings else ()
        made = stream(name, 1, 5, config | _AS_STORED).config if "mirror" in config else None
        cluster = plus(cluster, replace(state, config=made or replace(state.config, settings=own)))
    steps = [step for each in pastes(cluster, USER, USER, "") for step in each.steps if isinstance(step, Nats)]
    assert ("kv", "edit", "--replicas") in printed
    assert printed - set().union(*map(forms, steps)) == set()


async def fill(lab: Lab) -> None:
    async with lab.client("alice") as client:
        for name, config in STREAMS.items():
            subject = f"$KV.{name[3:]}" if name.startswith("KV_") else name
            wanted = {"name": name, "subjects": [f"{subject}.>"]} | config
            # a message without an acknowledgement is lost until the client's server knows of the new stream
            await buckets.create_streams(client, [wanted | {"no_ack": False}])
            for number in range(0 if "mirror" in config else MESSAGES):
                # two values of a key are the history of a bucket
                key = f"{subject}.{number if name == 'KV_plain' else number // 2}"
                await buckets.put(client, key, b"%d" % number)
            if config.get("no_ack"):
                await buckets.request(client, f"STREAM.UPDATE.{name}", wanted)


async def contents(lab: Lab) -> tuple[dict[str, Any], str]:
    """Return each stream's configuration and messages when all replicas are current, and a follower of ``led``."""
    found = {}
    follower = ""
    until = time.monotonic() + 60
    async with lab.client("alice") as client:
        for name in STREAMS:
            while True:
                info = await buckets.request(client, f"STREAM.INFO.{name}")
                others = info["cluster"].get("replicas") or ()
                is_whole = len(others) + 1 == info["config"]["num_replicas"] and all(each["current"] for each in others)
                if is_whole and info["cluster"].get("leader") and info["state"]["last_seq"] >= MESSAGES:
                    break
                assert time.monotonic() < until, info
                await asyncio.sleep(0.1)
            follower = others[0]["name"] if name == "led" else follower
            config = info["config"]
            if "mirror" in config:
                config.pop("duplicate_window", None)  # it has no effect there
            config["metadata"] = {key: each for key, each in config["metadata"].items() if not key.startswith("_nats.")}
            asked = ({"seq": number + 1} for number in range(info["state"]["messages"]))
            messages = [(await buckets.request(client, f"STREAM.MSG.GET.{name}", each))["message"] for each in asked]
            found[name] = config | {"messages": messages}
    return found, follower


def keep_files(lab: Lab, account: str, store: Path) -> None:
    """Copy what some commands read: the stored configurations, and the JWT of the account."""
    for name in STREAMS:
        (store / name).mkdir(parents=True)
        (store / name / "meta.inf").write_bytes(
            next(file for node in lab.nodes for file in node.directory.rglob(f"streams/{name}/meta.inf")).read_bytes()
        )
    (store / "consumer.inf").write_text('{"durable_name": "reader", "ack_policy": "explicit", "deliver_policy": "all"}')
    (store / "a.jwt").write_bytes(next(lab.nodes[0].directory.rglob(f"{account}.jwt")).read_bytes())


@pytest.mark.cluster
@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", PROGRAMS)
def test_commands_change_only_what_they_say(version: str, start: Callable[..., Lab], tmp_path: Path) -> None:
    program = PROGRAMS[version]
    if not program:
        pytest.skip("this nats command line is not installed: see OLDEST_NATS_CLI in CONTRIBUTING.md")
    lab = start(nodes=3, user_accounts=1)
    account = lab.keys.users[0].key
    asyncio.run(fill(lab))
    before, follower = asyncio.run(contents(lab))
    assert {len(each["messages"]) for each in before.values()} == {MESSAGES}
    request = Request(directories=tuple(NodeDirectory(node.directory) for node in lab.nodes), network=False)
    _, cluster = asyncio.run(diagnose_with_snapshot(request, (), new_secrets()))
    keep_files(lab, account, tmp_path / "store")
    (tmp_path / "nats").symlink_to(program)
    for at, paste in enumerate(pastes(cluster, account, lab.keys.identity.system.key, str(tmp_path / "store"))):
        commands = [each for each in paste.steps if isinstance(each, Nats)]
        (block,) = blocks_of(RemedyRenderer(cluster).commands(paste.steps), in_order=True)
        script = "\n".join(block.lines).replace("LEADER", follower)
        (tmp_path / str(at)).mkdir()
        done = subprocess.run(
            ["/bin/sh", "-c", script],
            env={
                "PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}",
                "HOME": str(tmp_path),
                "NATS_URL": ",".join(lab.urls()),
                "NATS_CREDS": str(lab.credentials_of("system" if commands[0].is_system else "alice")),
            },
            cwd=tmp_path / str(at),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )
        is_too_old = version == "oldest" and "Needs nats" in block.text
        is_unknown = "unknown long flag" in done.stdout or "expected command" in done.stdout
        assert (is_unknown, done.returncode != 0) == (is_too_old, is_too_old or paste.is_refused), (script, done.stdout)
        assert is_too_old or paste.says in done.stdout, (script, done.stdout)
        expected = {name: each | ({} if is_too_old else paste.changes.get(name, {})) for name, each in before.items()}
        before, follower = asyncio.run(contents(lab))
        assert before == expected, script
