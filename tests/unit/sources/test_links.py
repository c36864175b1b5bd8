"""Links that root follows, by their owners and their targets."""

from __future__ import annotations

import stat

import pytest

from symphony_doctor.sources.files.links import PathEntry, trusted_target

OWNER = 990
OTHER = 1000


def folder(user: int = 0, mode: int = 0o755) -> PathEntry:
    return PathEntry(stat.S_IFDIR | mode, user, user)


def file(user: int = 0, mode: int = 0o644, group: int = 0) -> PathEntry:
    return PathEntry(stat.S_IFREG | mode, user, group)


def link(target: str, user: int) -> PathEntry:
    return PathEntry(stat.S_IFLNK | 0o777, user, user, target)


MACHINE = {
    "/": folder(),
    "/etc": folder(),
    "/etc/shadow": file(mode=0o600),
    "/etc/nats.conf": file(),
    "/etc/group.conf": file(mode=0o640, group=OWNER),
    "/root": folder(mode=0o700),
    "/root/notes": file(),
    "/disk": folder(OWNER, 0o700),
    "/public": folder(mode=0o1777),
    "/public/theirs": link("/etc/nats.conf", OTHER),
    "/loop": link("/loop", 0),
}


@pytest.mark.parametrize(
    ("directory", "entry", "expected"),
    [
        (folder(), link("/etc/shadow", 0), "/etc/shadow"),
        (folder(OWNER), link("../disk", OWNER), "/disk"),
        (folder(OWNER), link("/etc/nats.conf", OWNER), "/etc/nats.conf"),
        (folder(OWNER), link("/etc/group.conf", 0), "/etc/group.conf"),
        (folder(OWNER), link("/etc/shadow", OWNER), None),
        (folder(OWNER), link("/etc/shadow", 0), None),
        (folder(OWNER), link("/root/notes", OWNER), None),
        (folder(OWNER), link("/etc", OWNER), None),
        (folder(OWNER), link("/disk", OTHER), None),
        (folder(OWNER, 0o775), link("/disk", OWNER), None),
        (folder(), link("/public/theirs", 0), None),
        (folder(), link("/loop", 0), None),
        (folder(), link("/nothing", 0), None),
    ],
)
def test_a_link_is_followed_only_if_it_gives_no_user_more_than_they_have(
    directory: PathEntry, entry: PathEntry, expected: str | None
) -> None:
    entries = MACHINE | {"/node": directory, "/node/link": entry}
    assert trusted_target("/node/link", "/node", entries.get) == expected
