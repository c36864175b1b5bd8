"""JS022: streams that still have the mark of a scaling."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.testing import healthy

from .judging import only, silent, with_streams


def with_metadata(key: str, value: str) -> Cluster:
    def change(_: str, state: StreamState) -> StreamState:
        settings = (*state.config.settings, (f"metadata.{key}", f'"{value}"'))
        is_chosen = state.config.name == "KV_symphony_usage"
        return replace(state, config=replace(state.config, settings=settings)) if is_chosen else state

    return with_streams(healthy(), change)


def test_js022_names_the_retention_of_a_held_stream() -> None:
    finding = only("JS022", with_metadata("symphony-doctor.scaling", "replicas=3 held=1 upstreams=0"))
    assert finding.title == "The scaling of stream KV_symphony_usage to 3 replicas is not finished"
    assert "limits retention in place of interest" in finding.detail


def test_js022_absent() -> None:
    """A healthy cluster has no stream with the mark of a scaling."""
    silent("JS022", healthy())


def test_js022_near_miss_metadata_of_the_owner() -> None:
    """Other metadata, and a mark with an impossible number of replicas, are not a scaling."""
    silent("JS022", with_metadata("scaling", "replicas=3 held=1 upstreams=0"))
    silent("JS022", with_metadata("symphony-doctor.scaling", "replicas=99 held=1 upstreams=0"))
