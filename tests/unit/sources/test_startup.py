"""Files that nats.config names: the server does not start without them."""

from __future__ import annotations

from pathlib import Path

import pytest
import trustme

from symphony_doctor.formats.nats.config import parse
from symphony_doctor.sources.files.file_system import LocalFiles
from symphony_doctor.sources.node.startup import file_problems, is_of_another_machine


def problems(text: str, folder: Path, files: LocalFiles) -> list[str]:
    config = parse(text.encode(), "nats.config", read_include=lambda _: b"", environment={})
    return [each.message for each in file_problems(config, lambda path: folder / path, files)]


@pytest.fixture
def certificates(tmp_path: Path) -> Path:
    made, other = (trustme.CA().issue_cert("node1.example.com") for _ in range(2))
    made.cert_chain_pems[0].write_to_path(tmp_path / "cert.pem")
    made.private_key_pem.write_to_path(tmp_path / "key.pem")
    other.private_key_pem.write_to_path(tmp_path / "other.pem")
    return tmp_path


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("key.pem", []),
        ("other.pem", ["tls: key_file does not belong to the certificate in cert_file"]),
        ("cert.pem", ["tls: key_file contains no private key"]),
    ],
)
def test_a_key_belongs_to_its_certificate(certificates: Path, key: str, expected: list[str]) -> None:
    assert problems(f"tls {{ cert_file: cert.pem, key_file: {key} }}", certificates, LocalFiles()) == expected


def test_a_directory_of_the_log_that_is_missing(tmp_path: Path) -> None:
    assert problems("log_file: logs/nats.log", tmp_path, LocalFiles()) == [
        f"log_file: the directory {tmp_path / 'logs'} does not exist"
    ]
    assert problems("log_file: nats.log", tmp_path, LocalFiles()) == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("log_file: /nonexistent/a/nats.log", False),
        ("log_file: /nonexistent/a/nats.log\njetstream { store_dir: /nonexistent/b }", True),
        ("log_file: /nonexistent/a/nats.log\njetstream { store_dir: /tmp }", False),
        ("log_file: nats.log", False),
    ],
)
def test_a_copy_names_places_of_another_machine(text: str, *, expected: bool) -> None:
    config = parse(text.encode(), "nats.config", read_include=lambda _: b"", environment={})
    assert is_of_another_machine(config, LocalFiles()) is expected
