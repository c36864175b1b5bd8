"""The passphrase of a backup is what a person sees in its file."""

import json
import shutil

import pyrage
import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup.folder import seal
from symphony_doctor.changes.backup.identity import Encryption, encrypt_identity
from symphony_doctor.changes.backup.passphrase import earlier_spellings
from symphony_doctor.changes.backup.stream_copy import write_file
from symphony_doctor.cli.backup_secrets import encryption_of, secret_for
from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.backup_manifest import SavedIdentity
from symphony_doctor.sources.backups import open_backup
from tests.support.program import call
from tests.surface import RELEASED

TYPED = "grüne example words"
AS_EDITORS_SAVE_IT = [
    f"{TYPED}\n".encode(),
    f"\ufeff{TYPED}\r\n".encode(),
    f"{TYPED} \n".encode(),
    f"\ufeff{TYPED} \r\n\r\n".encode(),
    f" {TYPED}".encode(),
    f"{TYPED}\t\r".encode(),
    "gru\u0308ne example words\n".encode(),
]


def file_with(tmp_path, content):
    path = tmp_path / "secret"
    path.write_bytes(content)
    return path


def backup_with(tmp_path, encryption, *, is_normalized):
    folder = shutil.copytree(RELEASED / "backup-1", tmp_path / "20260101T000000Z")
    manifest = open_backup(folder).manifest
    files = {file.member: b"a seed" for node in manifest.nodes for file in node.files}
    saved = write_file(folder, "identity.age", encrypt_identity(files, encryption))
    seal(folder, replace(manifest, identity=SavedIdentity(saved, encryption.recipients, is_normalized)))
    return folder


@pytest.mark.parametrize(
    "content",
    [*AS_EDITORS_SAVE_IT, f"{TYPED}\r\n".encode("utf-16"), "\ngrüne\u00a0example words\u200b\n \n".encode()],
)
def test_a_backup_is_encrypted_with_the_visible_passphrase(tmp_path, content):
    assert encryption_of((), file_with(tmp_path, content)).passphrase == TYPED


@pytest.mark.parametrize("content", [b"\x1b[32mwords\x1b[0m\n", "\u0441\u043b\u043e\u0432\u0430".encode("utf-16-le")])
def test_a_file_whose_passphrase_is_not_what_a_terminal_shows_gets_a_warning(tmp_path, capsys, content):
    encryption_of((), file_with(tmp_path, content))
    assert "invisible control characters" in capsys.readouterr().err


def test_visible_differences_stay(tmp_path):
    assert encryption_of((), file_with(tmp_path, b"Two  Spaces\n")).passphrase == "Two  Spaces"


@pytest.mark.parametrize(("content", "reason"), [(b"\xef\xbb\xbf \r\n", "is empty"), (b"gr\xfcne", "not UTF-8")])
def test_an_unusable_file_is_refused(tmp_path, content, reason):
    with pytest.raises(InputError, match=reason):
        encryption_of((), file_with(tmp_path, content))


@pytest.mark.parametrize("content", AS_EDITORS_SAVE_IT)
def test_the_typed_passphrase_leads_to_that_of_an_earlier_backup(tmp_path, content):
    used_by_the_release = file_with(tmp_path, content).read_text("utf-8").rstrip("\r\n")
    assert used_by_the_release in earlier_spellings(TYPED)


def test_the_file_of_an_earlier_backup_is_tried_first_and_unchanged(tmp_path):
    secret = secret_for(None, None, file_with(tmp_path, "\ufeffa\u200bb  \r\n".encode()))
    assert earlier_spellings(secret)[0] == "\ufeffa\u200bb  "


@pytest.mark.thorough
@pytest.mark.parametrize(("used", "is_normalized"), [(f"\ufeff{TYPED}", False), (TYPED, True)])
def test_verify_tests_a_passphrase(tmp_path, used, is_normalized):
    folder = backup_with(tmp_path, Encryption(passphrase=used), is_normalized=is_normalized)
    right = call("backup", "verify", folder, "--passphrase-file", file_with(tmp_path, f"{TYPED} \n".encode()))
    assert (right.returncode, "decrypts the identity" in right.stdout) == (0, True)
    wrong = call("backup", "verify", folder, "--passphrase-file", file_with(tmp_path, b"other words"))
    assert (wrong.returncode, wrong.stdout.endswith("wrong passphrase\n")) == (1, True)


def test_verify_tests_a_key(tmp_path):
    key = pyrage.x25519.Identity.generate()
    other = pyrage.x25519.Identity.generate()
    folder = backup_with(tmp_path, Encryption((str(key.to_public()),)), is_normalized=True)
    for tried, status in ((key, 0), (other, 1)):
        done = call("backup", "verify", folder, "--json", "--key", file_with(tmp_path, f"\ufeff{tried}\r\n".encode()))
        assert (done.returncode, json.loads(done.stdout)["identity_test"]["passed"]) == (status, not status)
        assert str(tried) not in done.stdout + done.stderr


def test_a_backup_without_the_identity_does_not_pass_the_test(tmp_path):
    done = call("backup", "verify", RELEASED / "backup-1", "--passphrase-file", file_with(tmp_path, b"words"))
    assert (done.returncode, "saved without it" in done.stdout) == (1, True)
