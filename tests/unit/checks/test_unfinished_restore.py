"""JS035: streams that a restore has left closed."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.testing import healthy

from .judging import only, silent, with_streams


def with_setting(path: str, value: str) -> Cluster:
    def change(_: str, state: StreamState) -> StreamState:
        settings = tuple(sorted((dict(state.config.settings) | {path: f'"{value}"'}).items()))
        is_chosen = state.config.name == "KV_symphony_usage"
        return replace(state, config=replace(state.config, settings=settings)) if is_chosen else state

    return with_streams(healthy(), change)


def test_js035_names_the_closed_stream() -> None:
    finding = only("JS035", with_setting("subjects.0", "_symphony_doctor.closed.KV_symphony_usage"))
    assert finding.title == "The restore of stream KV_symphony_usage is not finished"


def test_js035_absent() -> None:
    """A healthy cluster has no closed stream."""
    silent("JS035", healthy())


def test_js035_near_miss_similar_words() -> None:
    """A subject of the owner, and a description with the closed subject, do not close a stream."""
    silent("JS035", with_setting("subjects.0", "tickets.closed.>"))
    silent("JS035", with_setting("description", "_symphony_doctor.closed.KV_symphony_usage"))
