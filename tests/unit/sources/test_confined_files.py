"""Root follows no link that others can change out of a node's directory, whenever it appears."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.sources.files import reading as plain_files
from symphony_doctor.sources.files.confined_files import ConfinedFiles, local_files
from symphony_doctor.sources.files.file_system import LOCAL

LIMIT = 1000


@pytest.fixture
def node(tmp_path: Path) -> Path:
    directory = tmp_path / "node"
    (directory / "storage" / "jetstream").mkdir(parents=True)
    (directory / "nats.config").write_text("port: 4222")
    directory.chmod(0o777)
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "shadow").write_text("not for the doctor")
    return directory


def refused(found: Evidence[bytes] | Evidence[tuple[str, ...]]) -> None:
    assert isinstance(found, Missing)
    assert (found.state, found.reason) == (EvidenceState.DENIED, Reason.LINK_NOT_FOLLOWED)


@pytest.mark.parametrize("target", ["{outside}/shadow", "../outside/shadow", "/proc/self/root{outside}/shadow"])
def test_a_link_to_a_file_out_of_the_directory_is_not_followed(node: Path, tmp_path: Path, target: str) -> None:
    (node / "symphony.config").symlink_to(target.format(outside=tmp_path / "outside"))

    assert LOCAL.read_file(node / "symphony.config", LIMIT) == Seen(
        b"not for the doctor", str(node / "symphony.config")
    )
    refused(ConfinedFiles(node).read_file(node / "symphony.config", LIMIT))
    refused(ConfinedFiles(node).read_file(str(node / "storage" / ".." / "symphony.config"), LIMIT))
    with pytest.raises(OSError, match="the link is not followed"):
        ConfinedFiles(node).open_log(node / "symphony.config")


def test_a_link_to_a_directory_in_the_way_is_not_followed(node: Path, tmp_path: Path) -> None:
    (node / "accounts").symlink_to(tmp_path / "outside")

    refused(ConfinedFiles(node).list_directory(node / "accounts", LIMIT))
    refused(ConfinedFiles(node).read_file(node / "accounts" / "shadow", LIMIT))


@pytest.mark.parametrize("name", ["meta.inf", "A.jwt"])
def test_no_link_on_the_way_to_what_there_are_thousands_of_is_followed(node: Path, tmp_path: Path, name: str) -> None:
    outside = tmp_path / "outside"
    (outside / name).write_text("not for the doctor")
    (node / "plain").mkdir()
    (node / "plain" / name).write_text("for the doctor")
    (node / "linked").mkdir()
    (node / "linked").chmod(0o777)
    (node / "linked" / name).symlink_to(outside / name)
    (node / "elsewhere").symlink_to(outside)
    (node / "inside").symlink_to(node / "plain")
    (node / "fifo").mkdir()
    os.mkfifo(node / "fifo" / name)
    files = ConfinedFiles(node)
    opened = len(list(Path("/proc/self/fd").iterdir()))

    names = [f"{folder}/{name}" for folder in ("linked", "elsewhere", "plain", "inside", "fifo", "none")]
    linked, elsewhere, plain, inside, *others = files.read_files(node, names, LIMIT)
    refused(linked)
    refused(elsewhere)
    assert plain == Seen(b"for the doctor", str(node / "plain" / name))
    assert inside == Seen(b"for the doctor", str(node / "inside" / name))
    assert others == list(LOCAL.read_files(node, names[4:], LIMIT))
    assert others == [LOCAL.read_file(node / each, LIMIT) for each in names[4:]]
    assert len(list(Path("/proc/self/fd").iterdir())) == opened


def test_what_a_folder_that_is_such_a_link_holds_is_not_read(node: Path, tmp_path: Path) -> None:
    (node / "accounts").symlink_to(tmp_path / "outside")

    refused(next(ConfinedFiles(node).read_files(node / "accounts", ["shadow"], LIMIT)))
    for found in ConfinedFiles(node).read_files(node / "none", ["a", "b"], LIMIT):
        assert isinstance(found, Missing)
        assert found.is_absence


def test_a_directory_that_only_begins_with_the_same_name_is_outside(node: Path) -> None:
    other = node.with_name("node2")
    other.mkdir()
    (other / "secret").write_text("x")
    (node / "link").symlink_to(other / "secret")

    refused(ConfinedFiles(node).read_file(node / "link", LIMIT))


def test_a_store_that_only_begins_with_the_same_name_is_one_that_a_setting_names(node: Path, tmp_path: Path) -> None:
    store = node.with_name("node2")
    store.mkdir()
    store.chmod(0o777)
    (store / "out").symlink_to(tmp_path / "outside" / "shadow")
    files = ConfinedFiles(node)

    assert files.list_directory(store, LIMIT) == Seen(("out",), str(store))
    refused(files.read_file(store / "out", LIMIT))


def test_links_within_the_directory_and_the_directory_itself_are_followed(node: Path) -> None:
    (node / "accounts").symlink_to("storage")
    (node / "storage" / "a.jwt").symlink_to(node / "nats.config")
    link = node.with_name("link")
    link.symlink_to(node)

    for directory in (node, link):
        files = ConfinedFiles(directory)
        assert files.list_directory(directory / "accounts", LIMIT) == Seen(
            ("a.jwt", "jetstream"), str(directory / "accounts")
        )
        path = directory / "accounts" / "a.jwt"
        assert files.read_file(path, LIMIT) == Seen(b"port: 4222", str(path))
        log = files.open_log(path)
        assert log.read(LIMIT, 0) == b"port: 4222"
        log.close()


def test_out_of_a_directory_that_a_setting_names_no_link_leads_either(node: Path, tmp_path: Path) -> None:
    store = tmp_path / "disk" / "jetstream"
    store.mkdir(parents=True)
    store.chmod(0o777)
    (store / "meta.inf").write_text("{}")
    (store / "out").symlink_to(tmp_path / "outside" / "shadow")
    (store / "back").symlink_to(node / "nats.config")
    files = ConfinedFiles(node)

    assert isinstance(files.list_directory(store, LIMIT), Seen)
    assert files.read_file(store / "meta.inf", LIMIT) == Seen(b"{}", str(store / "meta.inf"))
    assert isinstance(files.read_file(store / "back", LIMIT), Seen)
    refused(files.read_file(store / "out", LIMIT))


def test_a_store_on_another_disk_is_read_through_its_link(node: Path, tmp_path: Path) -> None:
    node.chmod(0o755)
    (node / "disk").symlink_to(tmp_path / "outside")
    files = ConfinedFiles(node)

    assert files.list_directory(node / "disk", LIMIT) == Seen(("shadow",), str(node / "disk"))
    assert [each.get() for each in files.read_files(node / "disk", ["shadow"], LIMIT)] == [b"not for the doctor"]


def test_what_is_swapped_in_while_it_is_read_is_not_read(
    node: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_file = plain_files.read_file

    def swap_first(path: Path | str, limit: int, where: str | None = None) -> Evidence[bytes]:
        (node / "nats.config").unlink()
        (node / "nats.config").symlink_to(tmp_path / "outside" / "shadow")
        return read_file(path, limit, where)

    monkeypatch.setattr(plain_files, "read_file", swap_first)

    assert ConfinedFiles(node).read_file(node / "nats.config", LIMIT) == Seen(b"port: 4222", str(node / "nats.config"))


@pytest.mark.parametrize(
    ("make", "kind"),
    [(os.mkfifo, "a FIFO"), (os.mkdir, "a directory")],
)
def test_what_is_no_file_is_never_opened(
    node: Path, monkeypatch: pytest.MonkeyPatch, make: Callable[[Path], None], kind: str
) -> None:
    make(node / "x")
    monkeypatch.setattr(plain_files, "open_for_reading", lambda _: pytest.fail("opened"))

    found = ConfinedFiles(node).read_file(node / "x", LIMIT)

    assert isinstance(found, Missing)
    assert found.why == f"{node / 'x'} is {kind}; expected a file"
    with pytest.raises(OSError, match="not a regular file"):
        ConfinedFiles(node).open_log(node / "x")


def test_what_is_not_there_or_too_large_is_said_as_ever(node: Path) -> None:
    for path in (node / "no", node / "nats.config" / "x", node / "nul\0"):
        assert ConfinedFiles(node).read_file(path, LIMIT) == LOCAL.read_file(path, LIMIT)
        assert ConfinedFiles(node).list_directory(path, LIMIT) == LOCAL.list_directory(path, LIMIT)
    assert ConfinedFiles(node).read_file(node / "nats.config", 3) == LOCAL.read_file(node / "nats.config", 3)


@pytest.mark.parametrize(("user", "kind"), [(0, "ConfinedFiles"), (1000, "LocalFiles")])
def test_it_is_root_that_is_confined(node: Path, monkeypatch: pytest.MonkeyPatch, user: int, kind: str) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert type(local_files(node)).__name__ == kind
