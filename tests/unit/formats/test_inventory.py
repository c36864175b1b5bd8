"""symphony-doctor.toml: syntax errors name their line, other errors their key path."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.inventory import InventoryError, choose, read_inventory
from symphony_doctor.formats.position import FormatError


@pytest.mark.parametrize(
    ("raw", "place"),
    [
        (b"a = ", "f:1:5"),
        (b"a = 1\na = 2", "f:2:"),
        (b"a = 1\n\xff", "f:2:1"),
        (b"a = " + b"[" * 5000, "f:1:1"),
        (b"a = " + b"9" * 5000, "f:1:1"),
        (b"[a\n", "f:1:3"),
        (b"\n" + b"a." * 5000 + b"a = 1", "f:2:1"),
    ],
)
def test_what_is_no_toml_is_told_with_its_place(raw: bytes, place: str) -> None:
    with pytest.raises(FormatError, match=place):
        read_inventory(raw, "f")


@pytest.mark.parametrize("raw", [b"servers = " + b"[" * 200 + b"]" * 200, b"creds" + b".a" * 900 + b" = 1"])
def test_deep_nesting_is_an_error_of_its_key(raw: bytes) -> None:
    with pytest.raises(InventoryError, match=r"^f: (servers\[0\]|creds): expected a string"):
        read_inventory(raw, "f")


FAULTS = """\
server = ["a"]
creds = 5
load-balancers = "q"
nodes = []
[thresholds.JS003]
most_lag = "3"
[profiles.p]
creds = ["a", 7]
[profiles.p.nodes.n1]
dir = ""
dirr = "SECRETVALUE"
[profiles.q.thresholds.JS003]
most_lag = nan
"""


def test_every_fault_is_told_with_its_key_path() -> None:
    """All of them at once, in the order of the file, and no value."""
    with pytest.raises(InventoryError) as error:
        read_inventory(FAULTS.encode(), "f")
    assert str(error.value).split("\n") == [
        "f: unknown key 'server': did you mean servers?",
        "f: creds: expected a string in quotes or a list of strings, found a number",
        "f: load-balancers: expected a list of strings, found a string",
        "f: nodes: expected a table, found a list",
        "f: thresholds.JS003.most_lag: expected a number from 0 to 1e15, found a string",
        "f: profiles.p.creds[1]: expected a string in quotes, found a number",
        "f: profiles.p.nodes.n1.dir: expected a string in quotes, found an empty string",
        "f: unknown key 'dirr' in profiles.p.nodes.n1: did you mean dir?",
        "f: profiles.q.thresholds.JS003.most_lag: expected a number from 0 to 1e15, found a number",
    ]


PROFILES = """\
servers = ["outside:1"]
creds = "outside.creds"
tlsca = "ca.pem"
thresholds.JS003.most_lag = 1
[nodes.n1]
dir = "/x"
[profiles.live]
servers = ["live:1"]
context = "live"
thresholds.JS003.most_lag = 2
[profiles.same]
"""


def test_a_profile_replaces_what_it_has_and_what_belongs_to_it() -> None:
    """Its servers leave no node of outside, its context no credentials; the rest is that of outside."""
    live = choose(read_inventory(PROFILES.encode(), "f"), "live")
    assert (live.value("servers"), live.value("nodes")) == (("live:1",), {})
    assert (live.value("creds"), live.value("context"), live.value("tlsca")) == (None, "live", "ca.pem")
    assert [value for _, _, value, _ in live.thresholds] == [1, 2]
    assert live.file.said(live.path("servers")) == "f: profiles.live.servers"
    same = choose(read_inventory(PROFILES.encode(), "f"), "same")
    assert (same.value("servers"), list(same.value("nodes")), same.value("creds")) == (
        ("outside:1",), ["n1"], "outside.creds",
    )  # fmt: skip


def test_there_is_no_such_profile() -> None:
    with pytest.raises(InventoryError, match="unknown profile 'lve': did you mean live"):
        choose(read_inventory(PROFILES.encode(), "f"), "lve")
    with pytest.raises(InventoryError, match="the file has no profiles"):
        choose(read_inventory(b"", "f"), "x")
