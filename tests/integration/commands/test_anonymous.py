"""With --anonymize no name gets out: planted in a real cluster and looked for in every file of the bundle."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.support.bundling import collect, unpacked
from tests.support.program import doctor

pytestmark = pytest.mark.cluster

NAMES = (
    *("wonka", "gringotts", "hermione", "granger", "severus", "Tyrell", "Cyberdyne", "Zürich", "Müller"),
    *("globex", "initech", "Vandelay", "Costanza", "hogwarts", "peter", "parker", "Bugle", "Łódź", "stark", "tony"),
    *("Ollivander", "Hogsmeade", "dunder", "Mifflin", "scranton", "nats-7", "Wayne", "gotham", "Pemberley", "baker"),
)

MASKED = frozenset({"hermione", "granger", "severus", "müller", "ollivander"})
"""Names that stand in descriptions, metadata and unknown settings alone: no bundle shows these."""


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """A real cluster of three in a directory of Wonka's, with people and companies in it."""
    made = asyncio.run(Lab.create(tmp_path_factory.mktemp("wonka") / "gotham"))
    try:
        asyncio.run(in_streams(made))
        in_files(made)
        yield made
    finally:
        asyncio.run(made.stop())


async def in_streams(lab: Lab) -> None:
    config = buckets.bucket_config("KV_gringotts-2026", replicas=1) | {
        "description": "Orders of Hermione Granger, Müller GmbH",
        "metadata": {"owner": "severus", "hogwarts": "yes"},
    }
    orders = {
        "name": "ORDERS_GLOBEX",
        "subjects": ["orders.initech.peter.parker.>", "Zürich.*"],
        "num_replicas": 1,
        "storage": "file",
    }
    async with lab.client("alice") as client:
        await buckets.request(client, "STREAM.CREATE.KV_gringotts-2026", config)
        await buckets.request(client, "STREAM.CREATE.ORDERS_GLOBEX", orders)


def in_files(lab: Lab) -> None:
    for node in lab.nodes:
        path = node.directory / "symphony.config"
        document = json.loads(path.read_text())
        document["naming"] |= {"product": "Wayne Data", "support_contact": "tony.stark+help@vandelay.co.uk"}
        document["oidc"]["issuer"] = "login.dunder-mifflin.example/realms/scranton"
        document["tenants"] = {"hogsmeade": {"owner": "Ollivander"}}
        path.write_text(json.dumps(document, indent=1))
        with (node.directory / "nats.log").open("a", encoding="utf-8") as log:
            log.write(
                '[1] 2026/11/26 00:40:00.0 [ERR] 10.1.2.3:4222 - cid:9 - "v1.38:go:cyberdyne-billing" - Authorization '
                'Violation - User "baker" Account "Daily Bugle"\n'
                "[1] 2026/11/26 00:40:01.0 [ERR] Error trying to connect to route (attempt 5): lookup for host "
                '"nats-7.prod.tyrell.example": no such host\n'
                '{"level":"error","msg":"User George Costanza of Łódź has left","home":"C:\\\\Users\\\\pemberley"}\n'
            )


def arguments(lab: Lab) -> list[str]:
    nodes = [argument for node in lab.nodes for argument in ("--node", str(node.directory))]
    return [*nodes, "--creds", str(lab.system_credentials)]


def test_no_file_of_the_bundle_has_a_name(lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    clear = tmp_path / "clear.tar.gz"
    path = tmp_path / "bundle.tar.gz"
    collect(clear, *arguments(lab))
    collect(path, "--anonymize", *arguments(lab))
    assert set(found(clear)) == {each.lower() for each in NAMES} - MASKED, "the names are there to be found"
    assert found(path) == {}
    names = json.loads((tmp_path / "state/symphony-doctor/names/bundle.tar.gz.json").read_text())
    assert "gringotts-2026" in {each.lower() for each in names.values()}


def found(path: Path) -> dict[str, str]:
    """Return each name that is in a bundle, and a file with it."""
    places: dict[str, str] = {}
    for file, content in unpacked(path).items():
        text = re.sub(r"\\u([0-9a-f]{4})", lambda code: chr(int(code[1], 16)), f"{file}\n{content.decode()}").lower()
        places |= {each.lower(): file for each in NAMES if each.lower() in text}
    return places


def test_the_findings_are_those_of_the_cluster(lab: Lab, tmp_path: Path) -> None:
    path = tmp_path / "bundle.tar.gz"
    collect(path, "--anonymize", *arguments(lab))
    live = doctor("run", "--format", "json", *arguments(lab))
    again = doctor("run", "--format", "json", "--bundle", path)
    assert sorted(kinds(again.report)) == sorted(kinds(live.report)) != []


def kinds(report: dict[str, list[dict[str, object]]]) -> Iterator[tuple[object, ...]]:
    return ((each["code"], each["severity"], len(str(each["nodes"]).split(","))) for each in report["findings"])
