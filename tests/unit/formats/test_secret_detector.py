"""The detector finds what the masking would have masked without knowing how, and is silent on what is harmless."""

from __future__ import annotations

import ast
import base64
import json
import tarfile
from pathlib import Path
from urllib.parse import quote

import pytest
from click.testing import CliRunner

from symphony_doctor.cli.main import cli
from symphony_doctor.formats.nats.nkey import NkeyKind, encode_seed, public_of_seed
from symphony_doctor.formats.secrets import detector as secret_detector
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.detector import Suspicion, detect
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.manifest import MANIFEST, Manifest, entry_of, read_manifest, to_json
from symphony_doctor.sources.bundles.write import pack

FOLDER = Path(__file__).parent / "free_text"
SECRETS = [
    line.replace("·", "").replace("«", "").replace("»", "")
    for line in (FOLDER / "secrets.txt").read_text("utf-8").splitlines()
]
HARMLESS = (FOLDER / "harmless.txt").read_text("utf-8").splitlines()
BUNDLES = sorted((Path(__file__).parents[3] / "fixtures" / "bundles").glob("*.tar.gz"))
SEED = encode_seed(NkeyKind.OPERATOR, bytes(range(32)))

CANNOT_KNOW = (
    # a secret that is a word, after a space or a colon, as in a sentence
    "password: hunter",
    "requirepass ",
    "bindpw ",
    "IDENTIFIED BY ",
    "Passwort für bob ist",
    # an option of one letter that says nothing
    "redis-cli -a ",
    "sshpass -p ",
    "ldapsearch ",
    "curl -u bob:",
    # a login without a sign that tells it from a path
    "oracle:thin:",
    "sqlplus ",
    # a name that does not speak of access: that of a user, an index, a command
    '{"passwords":{"bob"',
    "password[0]=",
    "smtp: AUTH ",
    "rabbitmqctl add_user",
    "snmp community string",
    "chpasswd: list:",
    "sudo -S",
    "--password-stdin",
    "one-time code",
    # a header in a configuration, without a sign between name and value
    "proxy_set_header Authorization",
    # 20 capital letters, as names and ids have them
    "aws id AKIA",
)
"""The beginnings, or parts, of lines whose secret needs the knowledge that the masking has."""


def test_it_shares_nothing_with_the_masking() -> None:
    tree = ast.parse(Path(secret_detector.__file__).read_text("utf-8"))
    modules = {each.module or "" for each in ast.walk(tree) if isinstance(each, ast.ImportFrom)}
    assert not any(module.startswith("symphony_doctor") for module in modules)


@pytest.mark.parametrize("line", [line for line in SECRETS if not any(part in line for part in CANNOT_KNOW)])
def test_an_unmasked_secret_is_found(line: str) -> None:
    assert [each.line for each in detect(f"first\n{line}\nlast".encode())][:1] == [2]


def test_nearly_all_are_found() -> None:
    assert sum(any(part in line for part in CANNOT_KNOW) for line in SECRETS) < len(SECRETS) / 10


@pytest.mark.parametrize("line", HARMLESS)
def test_what_is_harmless_is_not_reported(line: str) -> None:
    assert list(detect(line.encode())) == []


def test_nothing_is_left_once_the_masking_was_there() -> None:
    fingerprint = Secrets(bytes(32)).fingerprint
    masked = "\n".join(secret_values.mask(line, fingerprint) for line in SECRETS)
    assert list(detect(masked.encode())) == []


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (SEED, Suspicion.SEED),
        (SEED.lower(), Suspicion.SEED),
        ("".join(f"%{ord(each):02x}" for each in SEED), Suspicion.SEED),
        (base64.b64encode(f"the seed is {SEED}".encode()).decode(), Suspicion.SEED),
        ("-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIA\n", Suspicion.KEY),
        ("$2a$11$" + "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0", Suspicion.HASH),
        ("nats://app:hunter2@h:4222", Suspicion.LOGIN),
        (quote("nats://app:hunter2@h:4222", safe=""), Suspicion.LOGIN),
        (json.dumps(json.dumps({"password": "hunter2"})), Suspicion.VALUE),
        ("x7Yw3kQz9LmN2pRt5Vb8sNcUf1GhKj4711ab", Suspicion.OPAQUE),
    ],
)
def test_it_says_what_it_could_be_and_where(text: str, kind: Suspicion) -> None:
    found = list(detect(f"a\nb\nthe text {text} is here".encode()))
    assert (found[0].line, found[0].kind) == (3, kind)


def test_the_value_of_an_option_is_placed_where_it_stands_whatever_else_is_named_password() -> None:
    document = b"the password is missing\nx\nmysqldump -u bob -p hunter2 symphony"
    assert [each.line for each in detect(document)] == [3]


def test_the_salt_of_the_doctors_signing_key_is_public_and_no_other_is() -> None:
    assert list(detect(b'{"key_salt":"376568130e60d5a3"}')) == []
    for other in (b'{"salt":"376568130e60d5a3"}', b'{"key_salt":"Tr0ub4dor-3x"}'):
        assert [each.kind for each in detect(other)] == [Suspicion.VALUE]


def test_public_keys_and_certificates_are_public() -> None:
    body = base64.encodebytes(bytes(range(3, 250))).decode()
    certificate = f"-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n"
    assert list(detect(f"{certificate}{public_of_seed(SEED)}".encode())) == []


@pytest.mark.parametrize("path", BUNDLES, ids=lambda path: path.name)
def test_there_is_no_false_alarm_on_released_bundles(path: Path) -> None:
    done = CliRunner().invoke(cli, ["bundle", "verify", str(path)], standalone_mode=False)
    assert "no secrets found" in done.output


def test_without_the_masking_verify_names_file_line_and_kind_and_never_the_value(tmp_path: Path) -> None:
    """The bundle is one of a healthy cluster, with a log that nobody masked."""
    with tarfile.open(BUNDLES[-1]) as archive:
        files = [BundleFile(each.name, getattr(archive.extractfile(each), "read", bytes)()) for each in archive]
    # another password in each line: of one secret only the first lines are named
    lines_of_log = (line.replace("hunter2", f"hunter{number + 100}") for number, line in enumerate(SECRETS))
    log = BundleFile("nodes/node1/log-tail-2.txt", "\n".join(lines_of_log).encode())
    before = read_manifest(files[0].content)
    assert files[0].name == MANIFEST
    every = [*files[1:], log]
    fields = {name: getattr(before, name) for name in Manifest.__struct_fields__}
    manifest = Manifest(**{**fields, "files": tuple(map(entry_of, every))})
    with (tmp_path / "b.tar.gz").open("wb") as file:
        pack(file, [BundleFile(MANIFEST, to_json(Manifest, manifest)), *every], 1.0)

    done = CliRunner().invoke(cli, ["bundle", "verify", str(tmp_path / "b.tar.gz")], standalone_mode=False)

    assert done.return_value == 1
    lines = {line.partition(":")[0] for line in done.output.splitlines() if line.startswith("nodes/")}
    assert all(line.startswith(f"{log.name}, line ") for line in lines)
    assert len(lines) > 0.9 * len(SECRETS)
    assert "hunter" not in done.output
