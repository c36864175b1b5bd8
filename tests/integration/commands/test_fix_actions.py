"""Each action on a real cluster: it repairs the fault it is for, a fresh run is clean, undo puts it back."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.jetstream.login import connect
from symphony_doctor.changes.session.access import RepairAccess, endpoints_of, log_in
from symphony_doctor.changes.session.repair_access import repair_access_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.lab import buckets, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.model.action import Access
from symphony_doctor.sources.nats.credentials import creds_file
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe
from tests.support.diagnosing import StartBroken
from tests.support.fixing import Repairer, snapshot, stream_config, update_stream
from tests.support.program import PROGRAM

pytestmark = pytest.mark.cluster


@pytest.mark.quick
def test_set_replicas_repairs_undoes_and_changes_nothing_else(start_broken: StartBroken) -> None:
    lab, broken = start_broken("r1-bucket")
    doctor = Repairer(lab)
    assert broken.stream is not None
    before = stream_config(lab, "alice", broken.stream)

    refused = doctor.fix("--yes")
    assert refused.returncode == 1
    assert f"no credentials for account alice ({broken.account})" in refused.stdout
    assert stream_config(lab, "alice", broken.stream) == before

    planned = doctor.fix(*doctor.creds("alice"))
    assert "Scale stream KV_ext_legacy from 1 to 3 replicas" in planned.stdout
    assert "not a terminal" in planned.stderr
    assert "nothing was changed" in planned.stderr
    dry = doctor.fix(*doctor.creds("alice"), "--yes", "--dry-run")
    assert "Plan " in dry.stdout
    assert stream_config(lab, "alice", broken.stream) == before
    assert not doctor.journal.exists()

    done = doctor.fix(*doctor.creds("alice"), "--yes")
    assert (done.returncode, " fixed: Scale" in done.stdout) == (0, True), done.stdout + done.stderr
    after = stream_config(lab, "alice", broken.stream)
    assert {**after, "num_replicas": 1} == before
    assert after["num_replicas"] == 3
    assert doctor.roots() == []
    assert doctor.phases() == ["planned", "began", "done"]

    undone = doctor.undo(*doctor.creds("alice"))
    assert undone.returncode == 0, undone.stderr
    assert stream_config(lab, "alice", broken.stream) == before
    assert doctor.roots() == ["JS001"]
    assert "cannot be undone: undone" in doctor.undo(doctor.entries()[0]["step"]).stderr


def test_a_user_made_of_the_nodes_own_seed_repairs_and_leaves_no_trace(start: Callable[..., Lab]) -> None:
    lab = start()
    doctor = Repairer(lab)
    stream = "KV_symphony_roles"
    update_stream(lab, "symphony", stream, num_replicas=1)
    nodes = tuple(node.directory for node in lab.nodes)
    configs = [path for node in nodes for path in (node / "symphony.config", node / "nats.config")]
    before = {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in configs}

    done = doctor.fix("--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    assert stream_config(lab, "symphony", stream)["num_replicas"] == 3
    assert {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in configs} == before
    written = (doctor.journal / "journal.jsonl").read_text() + done.stdout + done.stderr
    assert not list(secret_values.find(written))
    assert "eyJ" not in written
    assert sorted(path.name for path in doctor.journal.iterdir()) == ["journal.jsonl"]
    assert (doctor.journal / "journal.jsonl").stat().st_mode & 0o777 == 0o600


@pytest.mark.safety
def test_a_made_user_can_do_nothing_but_what_its_step_needs(start: Callable[..., Lab]) -> None:
    lab = start()
    key = lab.keys.identity.symphony.key
    stream = "KV_symphony_roles"
    request = Request(
        directories=tuple(NodeDirectory(node.directory) for node in lab.nodes),
        credentials=creds_file(lab.system_credentials),
    )
    allowed = f"$JS.API.STREAM.INFO.{stream}"

    async def use() -> None:
        cluster = await observe(request, new_secrets())
        login = await log_in(
            Access(key, (allowed,)), repair_access_of(request, RepairOptions(), cluster), cluster, time.time()
        )
        assert login.made is not None
        async with connect(endpoints_of(cluster, RepairAccess({}, {})), login, 5.0) as typed:
            client = typed.nats
            answer = await client.request(allowed, b"", timeout=5)
            assert json.loads(answer.data)["config"]["name"] == stream
            for subject in (f"$JS.API.STREAM.DELETE.{stream}", "$KV.symphony_roles.record-0", "$JS.API.INFO"):
                with pytest.raises(RequestFailed, match="permissions violation"):
                    await typed.request(subject, b"", seconds=2)

    asyncio.run(use())
    assert stream_config(lab, "symphony", stream)["num_replicas"] == 3


def signing_keys(lab: Lab, account: str) -> tuple[str, ...]:
    """Return the signing keys in an account's JWT on the first node."""
    return decode(common.jwt_file(lab, lab.nodes[0].name, account).read_bytes()).signing_keys


def has_begun_a_step(journal: Path) -> bool:
    return any('"began"' in path.read_text() for path in journal.glob("journal.jsonl"))


def test_many_streams_are_scaled_in_two_runs_where_the_first_is_interrupted(start: Callable[..., Lab]) -> None:
    lab = start()
    names = [f"KV_ext_small_{number}" for number in range(30)]

    async def create() -> None:
        async with lab.client("alice") as client:
            await buckets.create_buckets(client, names, 1)

    asyncio.run(create())
    doctor = Repairer(lab)
    options = (*doctor.arguments("both"), *doctor.creds("alice"), "--yes", "--journal", str(doctor.journal))
    with subprocess.Popen([str(PROGRAM), "fix", *options], stderr=subprocess.PIPE, stdout=subprocess.DEVNULL) as first:
        assert first.stderr is not None
        while first.poll() is None and not has_begun_a_step(doctor.journal):
            time.sleep(0.01)
        first.send_signal(signal.SIGINT)
        first.stderr.read()
    assert first.returncode == 130
    left = sum(stream_config(lab, "alice", name)["num_replicas"] == 1 for name in names)
    assert left > 0

    done = doctor.fix("--yes", *doctor.creds("alice"))
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"Plan with {left} steps" in done.stdout
    assert {stream_config(lab, "alice", name)["num_replicas"] for name in names} == {3}


def test_a_temporary_signing_key_stands_in_for_credentials_and_is_removed(start_broken: StartBroken) -> None:
    lab, broken = start_broken("r1-bucket")
    doctor = Repairer(lab)
    assert broken.account is not None
    assert broken.stream is not None
    assert "--temporary-keys" in doctor.fix("--yes").stdout, "it is used only where it is asked for"

    command = ("fix", *doctor.arguments("both"), "--temporary-keys", "--yes", "--journal", doctor.journal)
    with subprocess.Popen(
        list(map(str, (PROGRAM, *command))), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as killed:
        while not signing_keys(lab, broken.account):
            assert killed.poll() is None
            time.sleep(0.005)
        killed.kill()
    assert signing_keys(lab, broken.account)

    done = doctor.fix("--yes", "--temporary-keys")
    assert done.returncode == 0, done.stdout + done.stderr
    assert stream_config(lab, "alice", broken.stream)["num_replicas"] == 3
    assert signing_keys(lab, broken.account) == ()
    phases = {each["step"]: each["phase"] for each in doctor.entries() if each["action"] == "account.temporary-key"}
    assert phases
    assert set(phases.values()) == {"removed"}
    assert not list(secret_values.find((doctor.journal / "journal.jsonl").read_text()))
    assert doctor.roots() == []


def test_resubmit_brings_an_absent_replica_back(start_broken: StartBroken) -> None:
    lab, broken = start_broken("absent-replica")
    doctor = Repairer(lab)
    assert broken.stream is not None
    before = stream_config(lab, "dave", broken.stream)
    done = doctor.fix("--yes", *doctor.creds("dave"))
    assert done.returncode == 0, done.stdout + done.stderr
    assert "no longer needed" in done.stdout or done.stdout.count(" fixed: ") >= 1
    assert stream_config(lab, "dave", broken.stream) == before
    assert doctor.until_healthy() == []
    assert "no step that can be undone" in doctor.undo().stderr


@pytest.mark.parametrize("faults", [("missing-jwt", "truncated-jwt"), ("empty-jwt", "stale-jwt", "foreign-jwt")])
def test_push_writes_every_resolvers_file_again(start: Callable[..., Lab], faults: tuple[str, ...]) -> None:
    """A server whose file was deleted or damaged under it takes the same JWT for known; it is written all the same."""
    lab = start()
    doctor = Repairer(lab)
    owner = common.user(lab, None)
    paths = [common.jwt_file(lab, node.name, owner.key) for node in lab.nodes]
    codes = {"missing-jwt": "AC001", "stale-jwt": "AC002"}
    for fault in faults:
        asyncio.run(lab.break_(fault))
        damaged = paths[1].read_bytes() if paths[1].exists() else None
        done = doctor.fix("--yes")
        assert done.returncode == 0, done.stdout + done.stderr
        assert " fixed: Push" in done.stdout
        assert [path.read_text() for path in paths] == [owner.jwt] * 3
        assert doctor.roots() == []
        undone = doctor.call("fix", "undo", "--yes")
        assert undone.returncode == 0, undone.stderr
        assert (paths[1].read_bytes() if paths[1].exists() else None) == damaged
        assert doctor.roots() == [codes.get(fault, "AC003")]
        layout.write_private(paths[1], owner.jwt)


@pytest.mark.parametrize(
    ("fault", "code", "restart"),
    [
        ("cluster-name", "RT001", True),
        ("missing-route", "RT002", False),
        ("unknown-route", "RT005", False),
        ("config-drift", "CF008", False),
    ],
)
def test_config_set_edits_one_key_and_keeps_the_file(
    start_broken: StartBroken,
    fault: str,
    code: str,
    restart: bool,  # noqa: FBT001 - a parameter of the test
) -> None:
    lab, _ = start_broken(fault)
    doctor = Repairer(lab)
    node = lab.node("node2")
    path = node.directory / ("symphony.config" if code == "CF008" else "nats.config")
    if path.name == "nats.config":
        text = path.read_text()
        path.write_text(f"# kept by hand\n{text.replace('port:', 'port   :', 1)}\n// the end\n")
    path.chmod(0o640)
    before = snapshot(node.directory)[str(path)]
    others = {name: state for name, state in snapshot(*(n.directory for n in lab.nodes)).items() if ".config" in name}

    done = doctor.fix("--yes", "--select", code)
    assert "sudo systemctl restart symphony" in done.stdout
    assert "On node2:" in done.stdout or "on node2:" in done.stdout
    after = snapshot(node.directory)[str(path)]
    assert after[1:4] == before[1:4], "mode or owner"
    assert after[4] > before[4], "a changed file has a new time"
    changed = set(before[0].splitlines()) ^ set(after[0].splitlines())
    assert 1 <= len(changed) <= 2, changed
    kept = list(node.directory.glob(f"{path.name}.before-*"))
    assert [each.read_bytes() for each in kept] == [before[0]]
    now = {name: state for name, state in snapshot(*(n.directory for n in lab.nodes)).items() if name in others}
    assert {name for name in others if now[name] != others[name]} == {str(path)}
    if restart:
        assert "restart pending" in done.stdout, done.stdout + done.stderr
        assert done.returncode == 1
        asyncio.run(lab.restart_node("node2"))
    else:
        later = path.stat().st_mtime + 60  # files are dated in whole seconds, and the server has only just started
        os.utime(path, (later, later))
    # a change that the server has not loaded yet is reported until it restarts
    assert doctor.until_healthy() == ([] if restart or path.name == "symphony.config" else ["CF011"])

    undone = doctor.call("fix", "undo", "--yes")
    assert undone.returncode == 0, undone.stderr
    assert snapshot(node.directory)[str(path)][:4] == before[:4]
    assert [entry["phase"] for entry in doctor.entries()][-1] == "undone"


def test_a_secret_is_copied_and_never_shown(start_broken: StartBroken) -> None:
    lab, _ = start_broken("config-drift", key="oidc.clientsecret")
    doctor = Repairer(lab)
    right = json.loads((lab.node("node1").directory / "symphony.config").read_text())["oidc"]["clientsecret"]
    done = doctor.fix("--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"oidc.clientsecret: secret:[0-9a-f]{8} -> secret:[0-9a-f]{8}", done.stdout)
    fixed = json.loads((lab.node("node2").directory / "symphony.config").read_text())
    assert fixed["oidc"]["clientsecret"] == right
    assert fixed["network"]["uiport"] == lab.node("node2").ui_port
    shown = done.stdout + done.stderr + (doctor.journal / "journal.jsonl").read_text()
    assert right not in shown


def test_a_saved_report_is_repaired_only_as_far_as_it_still_holds(start_broken: StartBroken) -> None:
    lab, _ = start_broken("config-drift")
    doctor = Repairer(lab)
    asyncio.run(lab.break_("missing-jwt"))
    saved = lab.root / "report.json"
    assert doctor.call("run", *doctor.arguments("both"), "--format", "json", "--output", saved).returncode == 1
    owner = common.user(lab, None)
    common.jwt_file(lab, "node2", owner.key).write_text(owner.jwt)
    asyncio.run(lab.break_("unknown-route"))
    done = doctor.fix("--report", saved, "--yes")
    assert "account.push was refused" in done.stdout
    assert "finding no longer exists" in done.stdout
    assert "set oidc.issuer to the value of node1" in done.stdout
    assert "remove a route from" not in done.stdout
    assert doctor.roots() == ["RT005"]


def test_run_with_fix_prints_the_document_alone_on_standard_output(start_broken: StartBroken) -> None:
    lab, _ = start_broken("missing-jwt")
    doctor = Repairer(lab)
    done = doctor.call("run", *doctor.arguments("both"), "--fix", "--yes", "--format", "json")
    report = json.loads(done.stdout)
    assert (done.returncode, [finding["title"] for finding in report["findings"]]) == (0, []), done.stderr
    assert "Push the JWT" in done.stderr


def test_a_cluster_with_tls_is_repaired_by_way_of_its_authority(start_broken: StartBroken) -> None:
    """The authority that the servers are verified by for the diagnosis is that of the repair as well."""
    lab, _ = start_broken("r1-bucket", tls=True)
    doctor = Repairer(lab)
    done = doctor.fix(*doctor.creds("alice"), "--yes")
    assert (done.returncode, " fixed: Scale" in done.stdout) == (0, True), done.stdout + done.stderr
    assert doctor.until_healthy() == []
