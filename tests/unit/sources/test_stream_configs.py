from __future__ import annotations

import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from symphony_doctor.formats.nats import stream_meta
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.jetstream import StreamConfig
from symphony_doctor.sources.node.stream_configs import StreamConfigReader


def meta(name: str, **further: object) -> bytes:
    config = {"Created": "2026-12-01T00:00:00Z", "name": name, "storage": "file", "num_replicas": 3, **further}
    return json.dumps(config, separators=(",", ":")).encode()


def bucket(name: str, **further: object) -> bytes:
    return meta(f"KV_{name}", subjects=[f"$KV.{name}.>"], **further)


def reader() -> StreamConfigReader:
    return StreamConfigReader(lambda _: "secret:0")


def test_equal_files_are_one_configuration_and_others_are_not() -> None:
    read = reader()
    one = read(bucket("a"), "node1/meta.inf")
    assert read(bucket("a"), "node2/meta.inf") is one
    other = read(bucket("a", max_age=1), "node3/meta.inf")
    assert other != one
    assert ("max_age", "1") in other.settings


def test_streams_that_are_set_alike_share_their_settings_and_are_shown_with_their_own_name() -> None:
    read = reader()
    one = read(bucket("orders"), "one")
    other = read(bucket("people"), "other")
    assert one.settings is other.settings
    assert (other.name, other.shown["name"], other.shown["subjects.0"]) == (
        "KV_people",
        '"KV_people"',
        '"$KV.people.>"',
    )


def test_the_configuration_that_a_server_tells_is_the_one_in_its_file() -> None:
    read = reader()
    reported = bucket("orders").replace(b'"Created":"2026-12-01T00:00:00Z",', b"")
    assert (
        read.answered(reported, "KV_orders")
        == read(bucket("orders"), "file")
        == reader().answered(reported, "KV_orders")
    )
    assert read.answered(b"", "KV_x").name == read.answered(b"[1]", "KV_x").name == "KV_x"


NAMES = st.from_regex(re.compile(r"(?:KV_|OBJ_)?[A-Za-z0-9_-]{1,6}"), fullmatch=True)
WORDS = st.sampled_from(["a", "file", "3", "KV_", "name", "max_age", "orders", "people", "0", "-1", "limits"])
FURTHER = st.fixed_dictionaries(
    {},
    optional={
        "subjects": st.lists(st.tuples(WORDS, WORDS).map(".".join), max_size=2),
        "description": WORDS,
        "max_age": st.sampled_from([0, 1, 3, 33]),
        "mirror": st.fixed_dictionaries({"name": WORDS}),
        "metadata": st.dictionaries(WORDS, WORDS, max_size=2),
    },
)


@given(st.lists(st.tuples(NAMES | WORDS, FURTHER), min_size=2, max_size=6))
def test_whatever_was_read_before_each_file_is_read_as_by_itself(
    streams: list[tuple[str, dict[str, object]]],
) -> None:
    """What is known of one stream is used for the next: names that are also words of the file must not mix them up."""
    read = reader()
    for name, further in streams:
        for own in (further, {**further, "subjects": [f"$KV.{name}.>"]}):
            data = meta(name, **own)
            found = stream_meta.parse(data, "alone", lambda _: "secret:0")
            alone = StreamConfig(found.name, found.storage, 3, found.mirror, found.sources, found.settings)
            assert read(data, "file") == alone
            assert read(data, "again") == alone


def test_an_error_names_the_file_that_it_is_of() -> None:
    read = reader()
    for name in ("node1/meta.inf", "node2/meta.inf"):
        with pytest.raises(FormatError, match=name):
            read(b"{", name)


def test_the_threads_of_several_nodes_share_one_reader() -> None:
    read = reader()
    by_node = [[f"S{node}_{number}" for number in range(5_000)] for node in range(4)]

    def names_read(names: list[str]) -> list[str]:
        return [read(meta(name), "meta.inf").name for name in names]

    usual_interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(len(by_node)) as threads:
            assert list(threads.map(names_read, by_node)) == by_node
    finally:
        sys.setswitchinterval(usual_interval)


@pytest.mark.parametrize(
    "further",
    [
        {"mirror": {"name": "KV_roles", "external": {"api": "api", "deliver": "deliver.ACCOUNT"}}},
        {"sources": [{"name": "A", "external": {"api": "ACCOUNT.api", "deliver": "ACCOUNT.deliver"}}]},
        {"mirror": {"name": "ACCOUNT", "external": {"api": "api", "deliver": "deliver.ACCOUNT"}}},
        {"subjects": ["ACCOUNT.BB"]},
        {"description": "of ACCOUNT", "metadata": {"ACCOUNT": "x"}},
    ],
)
def test_a_configuration_that_names_its_account_is_read_as_without_a_cache(further) -> None:
    def fresh() -> StreamConfigReader:
        return StreamConfigReader(lambda text: f"secret:{hash(text)}")

    shared = fresh()
    for account in ("A" + "B" * 55, "A" + "C" * 55, "A" + "B" * 55):
        data = meta("BB", **further).replace(b"ACCOUNT", account.encode())
        assert shared.answered(data, "BB", account) == fresh().answered(data, "BB")


def test_the_mirrors_of_all_users_share_their_other_settings() -> None:
    read = reader()
    one, other = (
        read.answered(meta("M", mirror={"name": "M", "external": {"deliver": f"deliver.{account}"}}), "M", account)
        for account in ("A" + "B" * 55, "A" + "C" * 55)
    )
    different = [mine[0] for mine, theirs in zip(one.settings, other.settings, strict=True) if mine is not theirs]
    assert different == ["mirror.external.deliver"]
