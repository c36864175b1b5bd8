"""Input as people bring it, through the command line: it is read, or the screen names the file and the cause."""

from __future__ import annotations

import bz2
import gzip
import io
import json
import lzma
import shutil
import subprocess
import time
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import TypeAlias

import pytest
import trustme

from symphony_doctor.cli.main import run
from symphony_doctor.common.errors import InputError
from symphony_doctor.lab.identity import credentials
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.sources.logs.files import rotated_files
from symphony_doctor.sources.logs.parts import tail_of
from symphony_doctor.sources.nats.credentials import checked_tls, creds_file, sign_in
from symphony_doctor.testing import changed

from .judging import only, silent, skipped
from .trees import Tree

Doctor: TypeAlias = Callable[..., tuple[int, str]]

NODES = ("--offline", "--ignore=JS005", "--node", "node1", "--node", "node2", "--node", "node3")
ENCODINGS = ("utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")
UPSTREAM = """
upstream sockets { server node1:9222; server node2:9222; server node3:9222; }
server { location / { proxy_pass http://sockets; } }
"""


@pytest.fixture
def tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Tree:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    return Tree(tmp_path)


@pytest.fixture
def doctor(tree: Tree, capsys: pytest.CaptureFixture[str]) -> Doctor:
    def call(*arguments: str) -> tuple[int, str]:
        status = run(("run", *arguments))
        return status, " ".join("".join(capsys.readouterr()).split())

    return call


def recent_log() -> str:
    times = (time.strftime("%Y/%m/%d %H:%M:%S", time.localtime(time.time() - ago)) for ago in range(600, 0, -20))
    return "".join(f"[1] {at} [INF] JetStream system temporarily unavailable\n" for at in times)


def zipped(content: bytes, names: tuple[str, ...] = ("logs/nats.log", "__MACOSX/logs/._nats.log")) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        for name in names:
            archive.writestr(name, content)
    return packed.getvalue()


def test_a_tilde_is_the_home_directory(doctor: Doctor) -> None:
    Path("nats.log").write_text(recent_log())
    nodes = ("--offline", "--ignore=JS005", "--node", "node1=~/node1", "--node=~/node2", "--node", "~/node3")

    assert doctor(*nodes, "--format=json", "--output=~/before.json")[0] == 0
    assert "LG001" in doctor(*nodes, "--log", "node1=~/nats.log", "--baseline=~/before.json")[1]


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_files_of_the_doctor_are_read_in_each_encoding(doctor: Doctor, encoding: str) -> None:
    log = recent_log()
    Path("nats.log").write_text(log, encoding)
    Path("nginx.conf").write_text("http { include sockets.conf; }", encoding)
    Path("sockets.conf").write_text(UPSTREAM, encoding)
    Path("own.toml").write_text("# nothing is set\n", encoding)
    given = (*NODES, "--log", "node1=nats.log", "--load-balancer", "nginx.conf", "--inventory", "own.toml")

    doctor(*given, "--format=json", "--output", "before.json")
    report = Path("before.json").read_text()
    Path("before.json").write_text(report, encoding)

    assert {"LG001", "LB002"} <= {each["code"] for each in json.loads(report)["findings"]}
    assert doctor(*given, "--baseline", "before.json")[0] == 0
    assert tail_of(Path("nats.log")) in {log, f"\ufeff{log}"}


@pytest.mark.parametrize("first", ["", "# The node, as it was set up\n", "\n"])
def test_the_remedy_removes_a_byte_order_mark(tree: Tree, first: str) -> None:
    before = first + tree.read("node2", "nats.config")
    tree.write("node2", "nats.config", f"\ufeff{before}")

    finding = only("CF001", tree.cluster())
    assert "byte order mark" in finding.detail
    for _ in range(2):
        subprocess.run(["/bin/sh", "-c", finding.remedies[0].lines[0].removeprefix("sudo ")], check=True)

    assert tree.read("node2", "nats.config") == before
    assert silent("CF001", tree.cluster())


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("file", ["nats.config", "symphony.config"])
@pytest.mark.parametrize("encoding", ENCODINGS[1:])
def test_a_configuration_in_utf_16_is_to_be_converted(tree: Tree, file: str, encoding: str) -> None:
    (tree.directory("node2") / file).write_text(tree.read("node2", file), encoding)

    assert f"convert it from {encoding[:6].upper()} to UTF-8" in only("CF001", tree.cluster()).remedies[0].title


def test_a_file_that_the_user_may_not_read_is_not_a_fault(tree: Tree) -> None:
    denied = Missing.of(Reason.PERMISSION_DENIED, "node2/nats.config")

    assert "permission denied" in skipped("CF001", changed(tree.cluster(), "node2", nats_config=denied))


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize("pack", [gzip.compress, bz2.compress, lzma.compress, zipped])
def test_a_compressed_log_is_read(doctor: Doctor, pack: Callable[[bytes], bytes], encoding: str) -> None:
    Path("log").write_bytes(pack(recent_log().encode(encoding)))

    assert "LG001" in doctor(*NODES, "--log", "node1=log")[1]
    assert tail_of(Path("log")) is None


def test_rotated_logs_are_found_in_each_compression(tmp_path: Path) -> None:
    names = ["nats.log-20261125.zst", "nats.log.1.xz", "nats.log.2.bz2", "nats.log.3.zip"]
    for name in (*names, "nats.log.xz.bak"):
        (tmp_path / name).touch()

    assert [each.name for each in rotated_files(tmp_path / "nats.log")] == names


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (zipped(b"", ("a", "b")), "it is a zip archive of 2 files"),
        (zipped(bytes(999))[:60], "it is a damaged zip file"),
        (lzma.compress(bytes(999))[:20], "it is a damaged xz file"),
        (b"7z\xbc\xaf\x27\x1c", "it is packed with 7z"),
        (gzip.compress(bz2.compress(b"")), "it is packed with bzip2 and gzip"),
    ],
    ids=["two files", "cut zip", "cut xz", "7z", "twice"],
)
def test_a_log_that_is_not_read_is_on_the_first_screen(doctor: Doctor, content: bytes, cause: str) -> None:
    Path("given").write_bytes(content)

    status, screen = doctor(*NODES, "--log", "node1=given")

    assert status == 3
    assert f"--log: given: {cause}" in screen


@pytest.mark.parametrize("option", ["--node", "--bundle"])
@pytest.mark.parametrize("form", ["tar", "gztar", "xztar", "zip"])
def test_an_archive_of_a_node_directory_is_to_be_unpacked(doctor: Doctor, option: str, form: str) -> None:
    archive = shutil.make_archive("copy", form, base_dir="node1")

    status, screen = doctor("--offline", option, archive)

    assert status == 2
    assert archive in screen
    assert "unpack it" in screen.lower()


@pytest.mark.parametrize("option", ["--creds", "--nkey"])
@pytest.mark.parametrize("path", ["credentials/system.creds", "secrets/sys", "admin2024"])
def test_a_path_in_an_error_is_not_masked(doctor: Doctor, option: str, path: str) -> None:
    assert doctor("--node", "node1", option, path) == (2, f"symphony-doctor: {option}: {path} does not exist")


def test_a_seed_in_the_place_of_a_path_is_masked(doctor: Doctor, tree: Tree) -> None:
    seed = next(word for word in tree.read("node1", "symphony.config").split('"') if word.startswith("SA"))

    assert doctor("--node", "node1", "--creds", seed) == (2, "symphony-doctor: --creds: *** does not exist")


def test_nginx_without_its_includes_and_with_them(doctor: Doctor) -> None:
    Path("nginx.conf").write_text("include /etc/nginx/modules-enabled/*.x;\nhttp { include /etc/nginx/own.d/*.conf; }")
    given = (*NODES, "--select", "LB002", "--load-balancer", "nginx.conf")

    status, screen = doctor(*given)
    assert status == 3
    assert "include /etc/nginx/own.d/*.conf are missing" in screen

    Path("own.d").mkdir()
    assert "are missing" not in doctor(*given)[1]

    Path("available.conf").write_text(UPSTREAM)
    Path("own.d/sockets.conf").symlink_to("/etc/nginx/available.conf")
    assert doctor(*given)[0] == 1


def test_sarif_has_the_relative_paths_that_were_given(doctor: Doctor, tree: Tree) -> None:
    tree.replace("node2", "nats.config", "port: 4222", "port: [")

    doctor(*NODES, "--format", "sarif", "--output", "out.sarif")

    first = json.loads(Path("out.sarif").read_text())["runs"][0]["results"][0]["locations"][0]["physicalLocation"]
    assert first["artifactLocation"] == {"uri": "node2/nats.config"}
    assert first["region"]["startLine"] > 1


def test_a_ca_certificate_is_read_with_a_mark_and_its_encoding_is_named(tmp_path: Path) -> None:
    text = trustme.CA().cert_pem.bytes().decode()
    path = tmp_path / "ca.pem"
    path.write_text(text, "utf-8-sig")
    assert len(checked_tls(path, None, None, "--tlsca").context().get_ca_certs()) == 1

    path.write_text(text, "utf-16")
    with pytest.raises(InputError, match=r"ca\.pem is in UTF-16"):
        checked_tls(path, None, None, "--tlsca")


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_credentials_are_read_in_each_encoding(tree: Tree, encoding: str) -> None:
    text = credentials(tree.user, "alice")
    Path("alice.creds").write_text(text, encoding, newline="\r\n")

    login = sign_in(creds_file(Path("alice.creds")))

    assert login["user_jwt_cb"]().decode() == text.splitlines()[1]
