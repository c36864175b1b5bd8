"""Support bundles of real clusters: the same verdict as live, one of each node joined, no secret in them."""

from __future__ import annotations

import base64
import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from symphony_doctor.formats.nats import nkey
from symphony_doctor.lab.cluster import Lab
from tests.support.bundling import collect, unpacked
from tests.support.diagnosing import MODES, Doctor, StartBroken
from tests.support.program import PROGRAM

pytestmark = pytest.mark.cluster

# with files and NATS together, every fault is: test_faults.py
FAULTS = ("wizard-per-node", "dead-node")


def verdict(report: dict[str, Any]) -> dict[str, Any]:
    """Return a report without what depends on the computer's speed."""
    checks = [{key: value for key, value in each.items() if key != "duration_ms"} for each in report["checks"]]
    return {**report, "checks": checks}


def problems(report: dict[str, Any]) -> set[tuple[str, str, str | None]]:
    """Return the findings by identity, with what explains them."""
    return {(each["id"], each["code"], each["cause"]) for each in report["findings"]}


def roots(report: dict[str, Any]) -> set[tuple[str, str]]:
    """Return the root causes: what is the same in two looks at a cluster that is still settling."""
    return {(each["id"], each["code"]) for each in report["findings"] if each["cause"] is None}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_bundle_gives_the_verdict_of_the_run_that_made_it(
    fault: str, start_broken: StartBroken, tmp_path: Path
) -> None:
    lab, _ = start_broken(fault)
    doctor = Doctor(lab)
    for mode in MODES:
        path = tmp_path / f"{mode}.tar.gz"
        collect(path, *doctor.arguments(mode))

        _, report = doctor.run_with("--bundle", str(path))

        assert verdict(report) == verdict(json.loads(unpacked(path)["report.json"]))
        _, live = doctor.run(mode)
        assert roots(report) == roots(live)


@pytest.mark.parametrize(
    ("fault", "code"),
    [("wizard-per-node", "ID004"), ("missing-jwt", "AC001"), ("missing-stream-directory", "JS002")],
)
def test_bundles_of_single_nodes_show_what_differs_between_them(
    fault: str, code: str, start_broken: StartBroken, tmp_path: Path
) -> None:
    lab, _ = start_broken(fault)
    doctor = Doctor(lab)
    arguments = []
    for node in lab.nodes:
        path = tmp_path / f"{node.directory.name}.tar.gz"
        collect(path, "--node", str(node.directory), "--offline")
        arguments += ["--bundle", str(path)]

    _, joined = doctor.run_with(*arguments)
    _, together = doctor.run("files")

    found = [each["code"] for each in joined["findings"] if each["cause"] is None and each["severity"] != "info"]
    assert found == [code]
    if fault == "wizard-per-node":
        # the operator's seed is another on each node, and so is the key: secrets are not compared, and all else is
        drift = problems(together) - problems(joined)
        assert {code for _, code, _ in drift} == {"CF008"}
        assert problems(joined) <= problems(together)
    else:
        assert problems(joined) == problems(together)


def test_a_node_that_shows_the_wizard_is_judged_alone(start_broken: StartBroken, tmp_path: Path) -> None:
    """It has no nats.config that tells its host: with no other node given, it is here."""
    lab, _ = start_broken("wizard-showing")
    node = next(each.directory for each in lab.nodes if not (each.directory / "nats.config").exists())
    path = tmp_path / "b.tar.gz"
    collect(path, "--node", str(node))
    reports = [Doctor(lab).run_with(*asked)[1] for asked in (("--node", str(node)), ("--bundle", str(path)))]
    for report in reports:
        assert {"CF006", "UI001"} <= {each["code"] for each in report["findings"]}
    assert problems(reports[0]) == problems(reports[1])


def test_a_healthy_cluster_is_healthy_by_its_bundles(start: Callable[..., Lab], tmp_path: Path) -> None:
    """Three bundles made apart have comparable secrets: nothing drifts, and nothing is undecided for that."""
    lab = start()
    arguments = []
    for node in lab.nodes:
        path = tmp_path / f"{node.directory.name}.tar.gz"
        collect(path, "--node", str(node.directory), "--creds", str(lab.system_credentials))
        arguments += ["--bundle", str(path)]
    status, report = Doctor(lab).run_with(*arguments)
    assert [each["code"] for each in report["findings"]] == []
    assert status == 0
    assert {each["code"]: each["status"] for each in report["checks"]}["CF008"] == "passed"


def test_nodes_of_the_same_path_are_told_apart(origin: Path, tmp_path: Path) -> None:
    """Each was collected as ``symphony`` in the working directory, as on machines that are all set up alike."""
    arguments = []
    for name in ("node1", "node2", "node3"):
        folder = tmp_path / name
        folder.mkdir()
        (folder / "symphony").symlink_to(origin / name)
        subprocess.run(
            [PROGRAM, "bundle", "collect", "--node", "symphony", "--offline", "--output", "b.tar.gz"],
            cwd=folder,
            capture_output=True,
            timeout=300,
            check=True,
        )
        arguments += ["--bundle", str(folder / "b.tar.gz")]
    done = subprocess.run(
        [PROGRAM, "run", *arguments, "--format", "json"], capture_output=True, text=True, timeout=300, check=False
    )
    report = json.loads(done.stdout)
    assert [node["name"] for node in report["cluster"]["nodes"]] == ["node1", "node2", "node3"]
    assert [each["code"] for each in report["findings"]] == []
    again = subprocess.run(
        [PROGRAM, "run", *arguments, "--bundle", _copy(tmp_path / "node1" / "b.tar.gz")],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert again.returncode == 2
    assert "Use only the newer one" in again.stderr


def _copy(path: Path) -> Path:
    other = path.with_name("copy.tar.gz")
    other.write_bytes(path.read_bytes())
    return other


def test_cf008_near_miss_secrets_without_a_common_seed(origin: Path, tmp_path: Path) -> None:
    """Secrets of bundles that have no operator's seed cannot be compared: that is said, and no drift reported."""
    arguments = []
    for name in ("node1", "node2"):
        folder = tmp_path / name
        folder.mkdir()
        for file in ("symphony.config", "nats.config"):
            text = (origin / name / file).read_text()
            for span in reversed(nkey.find_seeds(text)):
                text = text[: span.start] + text[span.end :]
            (folder / file).write_text(text)
        collect(tmp_path / f"{name}.tar.gz", "--node", str(folder), "--offline")
        arguments += ["--bundle", str(tmp_path / f"{name}.tar.gz")]
    done = subprocess.run(
        [PROGRAM, "run", *arguments, "--select", "CF008", "--format", "json"],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    report = json.loads(done.stdout)
    assert report["findings"] == []
    assert report["checks"][0]["status"] == "skipped"
    assert "its secrets cannot be compared" in report["checks"][0]["reason"]
    assert done.returncode == 3


@pytest.mark.safety
def test_no_secret_is_in_a_bundle(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start()
    node = lab.nodes[0]
    password = "C4nary!in-the-log"
    config = node.directory / "symphony.config"
    document = json.loads(config.read_text())
    document["oidc"]["clientsecret"] = "C4nary!client-secret"
    document["extra"] = {"salt": {"pepper": "nary17word"}}
    config.write_text(json.dumps(document))
    with (node.directory / "nats.log").open("a") as log:
        log.write(
            "[1] 2026/11/26 00:40:00.234680 [ERR] Error trying to connect to route (attempt 1): "
            f"nats-route://u:{password}@127.0.0.1:1: connection refused\n"
        )
    path = tmp_path / "b.tar.gz"
    collect(path, *Doctor(lab).arguments("both"))

    texts = [config.read_text(), lab.system_credentials.read_text()]
    seeds = [text[span.start : span.end] for text in texts for span in nkey.find_seeds(text)]
    assert len(seeds) > 3
    files = unpacked(path)
    assert b"Error trying to connect to route" in files["nodes/node1/log-tail.txt"]
    for name, content in files.items():
        for secret in (*seeds, password, "C4nary!client-secret", "nary17word", document["storage"]["salt"]):
            assert secret.encode() not in content, name


def with_client_secret(origin: Path, folder: Path, secret: str) -> Path:
    """Copy node1 and give it this client secret."""
    node = folder / "node1"
    shutil.copytree(origin / "node1", node)
    document = json.loads((node / "symphony.config").read_text())
    document["oidc"]["clientsecret"] = secret
    (node / "symphony.config").write_text(json.dumps(document))
    return node


def test_a_log_that_repeats_a_secret_of_the_configuration_is_masked(origin: Path, tmp_path: Path) -> None:
    """It looks like no secret there: that it is one is known from symphony.config alone."""
    secret = "Tr0ub4dor&3-and-more"
    node = with_client_secret(origin, tmp_path, secret)
    with (node / "nats.log").open("a") as log:
        log.write(f"[1] 2026/11/26 00:40:00.234680 [ERR] Error trying to connect to route (attempt 1): {secret}: no\n")
    path = tmp_path / "b.tar.gz"

    collect(path, "--node", str(node), "--offline")

    files = unpacked(path)
    assert re.search(rb"route \(attempt 1\): secret:[0-9a-f]{8}: no", files["snapshot.json"])
    assert not any(secret.encode() in content for content in files.values())


def test_a_log_and_a_stream_that_spell_secrets_otherwise_are_masked(origin: Path, tmp_path: Path) -> None:
    secret = "p@ss w/rd&7!x-and-more"
    node = with_client_secret(origin, tmp_path, secret)
    seed = nkey.seeds_of((node / "symphony.config").read_text(), nkey.NkeyKind.OPERATOR)[0].lower()
    spelt = [
        secret.encode().hex(),
        base64.b64encode(secret.encode()).decode(),
        quote(secret, safe=""),
        quote(quote(secret, safe=""), safe=""),
        seed,
    ]
    with (node / "nats.log").open("a") as log:
        log.writelines(f"[1] 2026/11/26 00:40:00.234680 [ERR] Error trying to reach route: {each}\n" for each in spelt)
    stream = next((node / "storage" / "jetstream").glob("*/streams/KV_*"))
    stream.rename(stream.with_name(seed))
    path = tmp_path / "b.tar.gz"

    collect(path, "--node", str(node), "--offline")

    files = unpacked(path)
    assert len(re.findall(rb"route: secret:[0-9a-f]{8}\n", files["nodes/node1/log-tail.txt"])) == len(spelt)
    assert [(name, each) for name, content in files.items() for each in spelt if each.encode() in content] == []


@pytest.mark.parametrize("secret", ["127.0.0.1", "1", "node1"])
def test_a_secret_that_stands_elsewhere_anyway_stops_no_report_and_no_bundle(
    secret: str, origin: Path, tmp_path: Path
) -> None:
    node = tmp_path / "node1"
    shutil.copytree(origin / "node1", node)
    document = json.loads((node / "symphony.config").read_text())
    document["oidc"]["clientsecret"] = document["storage"]["salt"] = secret
    (node / "symphony.config").write_text(json.dumps(document))
    with (node / "nats.log").open("a") as log:
        log.write(f"[1] 2026/11/26 00:40:00.234680 [ERR] Error trying to connect to route: password {secret}: no\n")
    path = tmp_path / "b.tar.gz"

    collect(path, "--node", str(node), "--offline")
    for format_ in ("json", "html"):
        done = subprocess.run(
            [PROGRAM, "run", "--node", node, "--offline", "--format", format_],
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode < 2, done.stderr

    files = unpacked(path)
    assert re.search(rb"clientsecret = secret:[0-9a-f]{8}", files["nodes/node1/symphony.config.txt"])
    assert re.search(rb"password secret:[0-9a-f]{8}: no", files["nodes/node1/log-tail.txt"])


def test_the_command_that_is_printed_can_be_pasted(origin: Path, tmp_path: Path) -> None:
    path = tmp_path / "node 1's.tar.gz"
    done = collect(path, "--node", str(origin / "node1"), "--offline")
    assert shlex.split(done.stdout) == ["symphony-doctor", "run", "--bundle", str(path)]


@pytest.mark.parametrize(
    ("asked", "texts"),
    [
        (["--server", "nats://127.0.0.1:1"], ["Unavailable: 127.0.0.1:1: info: 127.0.0.1:1 refuses connections"]),
        (["--node", "."], []),
    ],
)
def test_who_collects_nothing_is_told_before_the_bundle(asked: list[str], texts: list[str], tmp_path: Path) -> None:
    done = subprocess.run(
        [PROGRAM, "bundle", "collect", *asked, "--samples", "1", "--output", "b.tar.gz"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=300,
        check=True,
    )
    *lacking, written = done.stderr.splitlines()
    assert lacking == [*texts, "Read: nothing"]
    assert written.startswith("Created b.tar.gz")


def test_a_bundle_that_is_too_small_leaves_out_and_says_so(origin: Path, tmp_path: Path) -> None:
    path = tmp_path / "b.tar.gz"
    nodes = [argument for name in ("node1", "node2", "node3") for argument in ("--node", str(origin / name))]
    collect(path, *nodes, "--offline")
    whole = path.stat().st_size
    done = collect(path, *nodes, "--offline", "--max-size", str(whole - 500))
    assert path.stat().st_size <= whole - 500
    assert "not included: nodes/" in done.stderr
    shown = subprocess.run(
        [PROGRAM, "bundle", "inspect", path], capture_output=True, text=True, timeout=300, check=True
    )
    assert "not included: nodes/" in shown.stdout
    assert "snapshot.json" in shown.stdout
    subprocess.run([PROGRAM, "bundle", "verify", path], capture_output=True, timeout=300, check=True)


@pytest.mark.parametrize("more", [["--fix"], ["--wait", "1s"]])
def test_a_bundle_is_not_repaired(more: list[str], origin: Path, tmp_path: Path) -> None:
    path = tmp_path / "b.tar.gz"
    collect(path, "--node", str(origin / "node1"), "--offline")
    done = subprocess.run(
        [PROGRAM, "run", "--bundle", path, *more], capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 2
    assert "--bundle contains past data" in done.stderr
