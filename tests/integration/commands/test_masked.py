"""A secret that a document would show costs what shows it, and nothing else: every document is there, and valid."""

from __future__ import annotations

import html
import json
import re
import shutil
import xml.etree.ElementTree as ET
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.support import program
from tests.support.bundling import unpacked

FORMATS = ("terminal", "json", "html", "junit", "sarif", "prometheus", "nagios", "markdown", "paste")
FINGERPRINT = re.compile(r"secret:[0-9a-f]{8}")


def call(*arguments: str | Path) -> tuple[int, str, str]:
    """Run the program; return status, output and messages."""
    done = program.call(*arguments)
    return done.returncode, done.stdout, done.stderr


def documents(folder: Path, *nodes: str | Path) -> dict[str, tuple[int, str]]:
    """Return every document that there is of some nodes, by its name, with the exit status."""
    found = {}
    for format_ in FORMATS:
        found[f"run {format_}"] = call("run", *nodes, "--offline", "--format", format_)
    found["run all"] = call("run", *nodes, "--offline", "-v")
    found["diff"] = call("diff", *nodes)
    found["diff json"] = call("diff", *nodes, "--json")
    found["streams"] = call("streams", *nodes, "--offline")
    found["streams json"] = call("streams", *nodes, "--offline", "--json")
    found["fix"] = call("fix", *nodes, "--offline", "--dry-run", "--journal", folder / "journal")
    for name, more in (("plain", ()), ("anonymous", ("--anonymize",))):
        path = folder / f"{name}.tar.gz"
        found[f"collect {name}"] = call("bundle", "collect", *nodes, "--offline", *more, "--output", path)
        for file, content in unpacked(path).items():
            found[f"{name} {file}"] = (0, file + "\n" + content.decode(), "")
    found["run bundle"] = call("run", "--bundle", folder / "plain.tar.gz", "--format", "json")
    for name, (status, _, messages) in found.items():
        assert status in ((0, 1, 2) if name == "run nagios" else (0, 1, 3)), (name, messages)
        assert "fault of the doctor" not in messages
    return {name: (status, output + messages) for name, (status, output, messages) in found.items()}


def texts(value: Any) -> Iterator[str]:
    """Yield every text in a JSON value."""
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list):
        for each in value:
            yield from texts(each)
    elif isinstance(value, str):
        yield value


def read(name: str, document: str) -> str:
    """Return what somebody reads in a document; it must be what its name says."""
    if name.startswith(("plain ", "anonymous ")):
        document = document.partition("\n")[2]
    if "json" in name or "sarif" in name:
        value, _ = json.JSONDecoder().raw_decode(document)
        return document + "\n".join(texts(value))
    if "junit" in name:
        # standard error follows it, and says that something was masked
        xml = document[: document.rindex("</testsuites>")] + "</testsuites>"
        return document + "\n".join(ET.fromstring(xml).itertext())  # noqa: S314 - written here
    return document + html.unescape(document)


def nodes_of(root: Path) -> list[str | Path]:
    return [argument for path in sorted(root.glob("node*")) for argument in ("--node", path)]


@pytest.fixture
def copied(origin: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a copy of the directories of a cluster."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    root = tmp_path / "lab"
    shutil.copytree(origin, root, symlinks=True)
    return root


def with_password(root: Path, password: str) -> None:
    """Give a password to all nodes, and to one of them another; the log has it as well."""
    for node in sorted(root.glob("node*")):
        path = node / "symphony.config"
        document = json.loads(path.read_text())
        document["oidc"]["clientsecret"] = "another" if node.name == "node3" else password
        document["storage"]["password"] = password
        path.write_text(json.dumps(document))


def with_passwords(root: Path, passwords: Sequence[str]) -> None:
    """Give all nodes the same passwords under keys of their own, and to one of them another client secret."""
    with_password(root, passwords[0])
    for path in root.glob("node*/symphony.config"):
        document = json.loads(path.read_text())
        document["storage"] |= {f"password{number}": each for number, each in enumerate(passwords)}
        path.write_text(json.dumps(document))


def with_stream(root: Path, name: str) -> None:
    """Add a stream to the stores of all nodes but the first."""
    for node in sorted(root.glob("node*"))[1:]:
        streams = min((node / "storage" / "jetstream").glob("*/streams"))
        model = min(each.parent for each in streams.glob("*/meta.inf"))
        shutil.copytree(model, streams / name)
        meta = streams / name / "meta.inf"
        meta.write_text(json.dumps({**json.loads(meta.read_text()), "name": name}))


def codes(report: str) -> list[tuple[str, str]]:
    return sorted((each["code"], each["severity"]) for each in json.loads(report)["findings"])


@pytest.mark.parametrize(
    "secret",
    [
        'p"a\\ss<&>wörd7',
        # a mask inside of an escape would break it
        "\\u0041bc7x$Kq",
        # no text of a document, but what makes it one
        '","severity":"',
        *(
            pytest.param(each, marks=pytest.mark.thorough)
            for each in (
                "Tr0ub4dor&3-and-more",
                "u00e4x7$Kq2",
                "Zq\\n7x$K",
                "k39dk2lq9dkf3mkwPqw8sLz0vN5bTy7uHd2xJf6g",
                "7x'><b onload",
            )
        ),
    ],
)
def test_a_secret_in_paths_and_names_is_masked_in_every_document(secret: str, copied: Path) -> None:
    with_password(copied, secret)
    first = copied / f"node-{secret}"
    (copied / "node1").rename(first)
    jwt = next((first / "accounts").glob("*.jwt")).read_bytes()
    (first / "accounts" / f"{secret}.jwt").write_bytes(jwt)
    with_stream(copied, f"orders-{secret}")

    found = documents(copied.parent, "--node", f"of {secret}={first}", *nodes_of(copied)[2:])

    for name, (_, document) in found.items():
        assert secret not in read(name, document), name
    assert codes(found["plain report.json"][1].partition("\n")[2]) == codes(found["run bundle"][1])
    assert FINGERPRINT.search(found["run terminal"][1])


WORDS = (
    *("node1", "admin", "symphony", "nats", "4222", "true", "null", "x", "127.0.0.1", "127.0.0.1:4222", "node2"),
    *("expired", "seed_nodes", "private_network", "3f9a12c4", "clientsecret", "key", "password", "secret", "token"),
    *("streams", "config", "server_name", "network.uiport", "is", "storage.password", "on", "fix"),
)


def compared(root: Path) -> dict[str, tuple[int, str]]:
    """Return the documents that a password could change."""
    nodes = nodes_of(root)
    found = {
        "run": call("run", *nodes, "--offline"),
        "run json": call("run", *nodes, "--offline", "--format", "json"),
        "diff json": call("diff", *nodes, "--json"),
        "fix": call("fix", *nodes, "--offline", "--dry-run", "--journal", root.parent / "journal"),
    }
    return {name: (status, comparable(output + messages)) for name, (status, output, messages) in found.items()}


def test_a_password_that_is_a_word_changes_no_document(copied: Path) -> None:
    """It tells nothing where it stands anyway; and a mask in a sentence of the doctor would tell what it is."""
    # one node has another, so that there is something to report
    with_passwords(copied, [f"Zq7$kLw!{number}" for number in range(len(WORDS))])
    before = compared(copied)
    with_passwords(copied, WORDS)
    assert compared(copied) == before
    path = copied.parent / "bundle.tar.gz"
    status, _, messages = call("bundle", "collect", *nodes_of(copied), "--offline", "--output", path)
    assert status == 0, messages
    assert "not included" not in messages
    assert codes(call("run", "--bundle", path, "--format", "json")[1]) == codes(unpacked(path)["report.json"].decode())


def comparable(document: str) -> str:
    """Return a document without times, numbers of plans and fingerprints, and with what these were sorted by."""
    plain = re.sub(
        r'"duration_ms": ?[\d.]+|time="[\d.]+"|\d\d:\d\d(?::\d\d)?|\d+ \w+ before|Plan \w+|\b[0-9a-f]{6}-\d',
        "",
        document,
    )
    return "\n".join(sorted(re.split(r"[\n,;]\s*", FINGERPRINT.sub("secret", plain))))


@pytest.mark.thorough
def test_names_that_look_like_an_assignment_can_be_read(copied: Path) -> None:
    names = (
        *("token=orders2026", "password:hunter22x", "salt=abc", "KV_token=orders2025", "OBJ_secret=a1b2c3"),
        "pwd=Tr0ub4dor-3",
    )
    for name in names:
        with_stream(copied, name)
        with (copied / "node2" / "nats.log").open("a") as log:
            log.write(f"[1] 2026/11/26 00:40:00.234680 [WRN] JetStream stream 'SYMPHONY > {name}' is not current\n")
    found = documents(copied.parent, *nodes_of(copied))
    for document in ("run all", "run json", "run html", "streams", "plain report.json", "plain snapshot.json"):
        assert [name for name in names if name not in html.unescape(found[document][1])] == [], document
    assert codes(found["run bundle"][1]) == codes(found["run json"][1])
    path = copied.parent / "names.tar.gz"
    assert call("bundle", "collect", *nodes_of(copied), "--offline", "--output", path)[0] == 0
    status, output, _ = call("bundle", "verify", path)
    assert (status, output.splitlines()[1:]) == (0, ["no secrets found"])


@pytest.mark.thorough
def test_a_name_that_holds_a_secret_is_masked(copied: Path) -> None:
    with_password(copied, "hunter22x")
    with_stream(copied, "token=hunter22x")
    for name, (_, document) in documents(copied.parent, *nodes_of(copied)).items():
        assert "token=hunter22x" not in document, name


@pytest.mark.thorough
def test_other_names_that_look_like_something_stop_nothing(copied: Path) -> None:
    for name in (
        *("x:--u:pw1@h", "-----BEGIN RSA PRIVATE KEY-----", "eyJhbGciOiJub25lIn0", "SUAOKZNKOQGUVNI"),
        *("secret:3f9a12c4", "token=secret:3f9a12c4", "-----END PRIVATE KEY-----"),
    ):
        with_stream(copied, name)
    found = documents(copied.parent, *nodes_of(copied))
    assert ("JS002", "error") in codes(found["run json"][1])
    assert codes(found["run bundle"][1]) == codes(found["run json"][1])
