"""JS009: a full store names the streams that fill it."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Disk, StreamState
from symphony_doctor.testing import changed, healthy

from .judging import jetstream_of, only, with_streams

MB = 2**20


def sized(size: int, *settings: tuple[str, str]) -> Cluster:
    def grown(_: str, state: StreamState) -> StreamState:
        if state.config.name != "KV_jobs":
            return state
        return replace(state, stored_bytes=size, config=replace(state.config, settings=settings))

    return with_streams(healthy(), grown)


def full(cluster: Cluster) -> Cluster:
    return changed(cluster, "node2", jetstream=Seen(replace(jetstream_of(cluster, "node2"), storage=1000 * MB), "JSZ"))


def test_a_full_store_names_its_largest_stream_and_loses_nothing_first() -> None:
    finding = only("JS009", full(sized(990 * MB)))
    assert "Stream KV_jobs of account" in finding.detail
    assert " 990 MB (99 %)" in finding.detail
    assert "has no limit" in finding.detail
    assert ["raise max_file" in each.title for each in finding.remedies] == [True, False]
    assert "(99 %)." in only("JS009", full(sized(990 * MB, ("max_age", "60")))).detail


def test_no_stream_is_blamed_where_none_stands_out() -> None:
    assert "KV_jobs" not in only("JS009", full(sized(40 * MB))).detail


def test_a_full_disk_names_its_largest_stream() -> None:
    cluster = sized(500 * MB)
    store = replace(cluster.nodes[1].store.get(), disk=Disk(1010 * MB, 10 * MB))
    assert "takes 500 MB (50 %)" in only("JS009", changed(cluster, "node2", store=Seen(store, "storage"))).detail


def test_a_full_account_counts_all_replicas_of_its_largest_stream() -> None:
    cluster = sized(330 * MB)
    accounts = tuple(replace(each, token=replace(each.token, max_file=1000 * MB)) for each in cluster.accounts)
    assert "takes 990 MB" in only("JS009", replace(cluster, accounts=accounts)).detail
