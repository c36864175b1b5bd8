"""JS029: a mirror holds what its origin holds, and a mirror or a source follows its origin."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, StreamState, UpstreamState
from symphony_doctor.lab import buckets
from symphony_doctor.testing import NOW, healthy

from .judging import only, silent
from .message_flows import SECOND, having, sampled, stream

MIRROR = {"mirror": {"name": "LOG"}}
SOURCE = {"sources": [{"name": "LOG"}]}
HOUR = {"max_age": 3600 * SECOND}


def pair(origin: tuple[int, int], copy: tuple[int, int], config: dict[str, Any] = MIRROR, **state: Any) -> Cluster:
    return having(stream("LOG", *origin), stream("COPY", *copy, config, **state))


def bucket(origin: dict[str, Any], mirror: dict[str, Any]) -> Cluster:
    """Return an empty bucket, and a mirror that has five keys."""
    config = buckets.bucket_config("KV_a", 3) | {"retention": "limits", "max_msgs": -1, "max_consumers": -1}
    copy = config | {"name": "KV_b", "subjects": [], "mirror": {"name": "KV_a"}, "mirror_direct": True}
    return having(stream("KV_a", 6, 5, config | origin), stream("KV_b", 1, 5, copy | mirror))


def test_js029_absent() -> None:
    """The mirror has the messages and sequences of its origin."""
    assert silent("JS029", healthy())
    assert silent("JS029", pair((1, 9), (1, 9)))


@pytest.mark.parametrize(
    ("mirror", "command"),
    [
        ({}, "nats kv edit b --ttl 8s --metadata _nats.req.level=0"),
        ({"max_consumers": 5}, "nats stream edit KV_b --max-age 8s -f --dupe-window 8s"),
        ({"metadata": {"owner": "x"}}, "nats stream edit KV_b --max-age 8s -f --dupe-window 8s"),
    ],
    ids=["as the kv command made it", "a setting that it would reset", "metadata that it would replace"],
)
def test_js029_fault_expired_keys(mirror: dict[str, Any], command: str) -> None:
    """The command that sets the TTL keeps the other settings of the mirror."""
    finding = only("JS029", bucket({"max_age": 8 * SECOND}, mirror))
    assert "after 8 s" in finding.detail
    assert "Reads of KV_a" in finding.detail
    assert finding.remedies[0].lines[-1] == command


def test_js029_fault_a_purge_while_clients_write() -> None:
    """The mirror is three messages behind."""
    finding = only("JS029", pair((51, 100), (1, 97), last_at=NOW, upstreams=()))
    assert finding.title.endswith("keeps 47 messages that its origin LOG has removed")
    assert finding.remedies[0].lines == ("""nats req '$JS.API.STREAM.PURGE.COPY' '{"seq":51}'""",)


def test_js029_fault_a_mirror_on_disk_is_saved_before_it_is_deleted() -> None:
    """It denies a purge, so it must be created again."""
    (remedy,) = only("JS029", pair((51, 100), (1, 100), MIRROR | {"deny_purge": True})).remedies
    script = "\n".join(remedy.lines)
    assert 0 <= script.index("stream backup") < script.index("grep -q") < script.index("stream rm")


@pytest.mark.parametrize(
    ("cluster", "words"),
    [
        (pair((1, 9), (1, 9), messages=6), "lacks 3 messages of its origin LOG"),
        (pair((1, 9), (1, 12)), "is ahead of its origin LOG by 3 messages"),
        (pair((1, 9), (1, 5)), "does not follow LOG: behind by 4 messages"),
        (pair((1, 9), (1, 5), SOURCE, last_at=NOW - 350), "does not follow LOG"),
        (
            having(stream("LOG", 1, 3, created_at=NOW - 410), stream("COPY", 1, 50, SOURCE, last_at=NOW - 900)),
            "lacks 3 messages of its source LOG, which was created again",
        ),
        (
            having(stream("LOG", 1, 900, last_at=NOW), stream("COPY", 1, 5, MIRROR)),
            "does not follow LOG: behind by 895 messages",
        ),
    ],
)
def test_js029_fault_it_has_not_all_messages(cluster: Cluster, words: str) -> None:
    """It has gaps, is ahead, or stores nothing new although it is connected."""
    assert only("JS029", cluster).title.endswith(words)
    assert only("JS029", sampled(cluster, cluster)).title.endswith(words)


def test_js029_fault_a_message_is_too_large_for_the_mirror() -> None:
    """A new leader or a new mirror would stop at the same message."""
    (remedy,) = only("JS029", pair((1, 9), (1, 5), MIRROR | {"max_msg_size": 200})).remedies
    assert remedy.lines == (f"nats stream edit COPY --max-msg-size {2**26} -f",)


def test_js008_fault_a_mirror_without_contact_reports_no_lag() -> None:
    """The number of missing messages comes from the origin."""
    finding = only("JS008", pair((1, 900), (1, 5), upstreams=(UpstreamState("LOG", 0, 70.0, None),)))
    assert finding.detail.endswith("It is behind by 895 messages.")
    assert finding.remedies[0].lines == ("nats stream cluster step-down COPY -f",)


SHARES = "KV_symphony_shares"
RESTORED = {"created_at": NOW - 350}


def view(name: str = "VIEW", config: dict[str, Any] | None = None, *, size: int = 500, **state: Any) -> StreamState:
    """Return a mirror in memory with five keys of ``size`` bytes in all."""
    values = {"messages": 5, "stored_bytes": size + 5 * 16} | state
    made = stream(name, 1, 30, {"mirror": {"name": SHARES}} | (config or {}), **values)
    return replace(made, config=replace(made.config, storage="memory"))


def shares(*views: StreamState, **state: Any) -> Cluster:
    """Return a system bucket on disk with five keys of 500 bytes in all, and its mirrors."""
    return having(stream(SHARES, 1, 30, **{"messages": 5, "stored_bytes": 500 + 5 * 30} | state), *views)


OTHER_CONTENT = {
    "another first message": shares(view(first_sequence=2, first_at=NOW - 399)),
    "an older last message": shares(view(last_at=NOW - 360)),
    "more bytes": shares(view(size=501)),
    "fewer bytes than headers explain": shares(view(size=498)),
    "a newer mirror has other bytes": shares(view(size=400), view("NEW", size=440, created_at=NOW - 99), **RESTORED),
}


@pytest.mark.parametrize("name", OTHER_CONTENT)
def test_js029_fault_other_content_at_equal_counts(name: str) -> None:
    """The bucket was restored, and has passed the sequence of its mirror since."""
    finding = only("JS029", OTHER_CONTENT[name])
    assert finding.subject.name == "VIEW"
    assert finding.title.endswith(f"has other values than its origin {SHARES}")
    assert dict(finding.remedies[0].parameters)["request"] == "recreate-mirror"


NEAR_MISSES = {
    "an equal view": shares(view()),
    "an equal view of a restored bucket": shares(view(), view("NEW", created_at=NOW - 99), **RESTORED),
    "three keys with headers": shares(view(size=488)),
    "a view drops the headers of guarded writes": shares(view(size=443), **RESTORED),
    "a view behind a writer": shares(view(size=501, last_sequence=29, last_at=NOW - 1), last_at=NOW),
    "a view that renames": shares(
        view(size=530, config={"mirror": {"name": SHARES, "subject_transforms": [{"src": ">", "dest": "a.>"}]}})
    ),
    "a view with a filter": shares(
        view(size=501, config={"mirror": {"name": SHARES, "filter_subject": f"{SHARES}.a"}})
    ),
    "a view with other limits": shares(view(size=501, config={"max_msgs": 5})),
    "a newer view that renames": shares(
        view(),
        view(
            "NEW", {"mirror": {"name": SHARES, "subject_transforms": [{"dest": "a.>"}]}}, size=490, created_at=NOW - 99
        ),
        **RESTORED,
    ),
    "both were purged": shares(view(messages=0, stored_bytes=0, last_at=NOW - 999), messages=0, stored_bytes=0),
    "a view has skipped a purged last key": shares(view(last_at=NOW - 99)),
    "no times": shares(view(first_at=0, last_at=0)),
    "in transit": having(stream("LOG", 1, 9, last_at=NOW), stream("COPY", 1, 5, MIRROR, last_at=NOW - 1)),
    "read after its origin": pair((1, 9), (1, 12), last_at=NOW),
    "read after its origin twice": sampled(pair((1, 9), (1, 12)), pair((1, 50), (1, 53))),
    "catching up": sampled(pair((1, 900), (1, 5)), pair((1, 900), (1, 400))),
    "a new leader": pair((1, 9), (1, 5), led_since=NOW - 5),
    "disconnected": pair((1, 9), (1, 5), upstreams=(UpstreamState("LOG", 0, 30.0, None),)),
    "a filter": pair((1, 9), (2, 5), {"mirror": {"name": "LOG", "filter_subject": "LOG.a"}}),
    "a later start": pair((1, 9), (5, 9), {"mirror": {"name": "LOG", "opt_start_seq": 5}}),
    "a cache": pair((1, 9), (8, 9), MIRROR | {"max_msgs": 2}),
    "full": pair((1, 9), (1, 2), MIRROR | {"max_msgs": 2, "discard": "new"}),
    "an archive": having(stream("LOG", 8, 9, HOUR), stream("COPY", 1, 9, MIRROR)),
    "of a work queue": having(stream("LOG", 8, 9, {"retention": "workqueue"}), stream("COPY", 1, 9, MIRROR)),
    "about to expire": having(stream("LOG", 3, 9, HOUR), stream("COPY", 1, 9, MIRROR | HOUR, first_at=NOW - 3600)),
    "the last message was deleted": having(stream("LOG", 1, 9, messages=8), stream("COPY", 1, 8, MIRROR)),
    "a longer history": bucket({}, {"max_msgs_per_subject": 10}),
    "markers": bucket({"max_age": SECOND, "subject_delete_marker_ttl": SECOND}, {}),
    "the clock of the origin is ahead": pair((1, 9), (1, 9), SOURCE, last_at=NOW - 304),
    "a source that follows": pair((1, 9), (1, 70), SOURCE),
    "another domain": pair((1, 9), (1, 70), {"mirror": {"name": "LOG", "external": {"api": "$JS.hub.API"}}}),
}


@pytest.mark.parametrize("name", NEAR_MISSES)
def test_js029_near_miss(name: str) -> None:
    """The difference is in transit, or follows from the configuration."""
    assert silent("JS029", NEAR_MISSES[name])


def test_js029_a_source_can_skip_duplicates_only_within_its_window() -> None:
    config = SOURCE | {"duplicate_window": 120 * SECOND}
    assert silent("JS029", pair((1, 9), (1, 8), config, last_at=NOW - 350))
    assert only("JS029", pair((1, 9), (1, 8), config, last_at=NOW - 450))
    assert only("JS029", pair((1, 9), (1, 8), config | {"max_msg_size": 9}, last_at=NOW - 350))
    assert only("JS029", pair((1, 9), (1, 5), config, last_at=NOW - 350, upstreams=(UpstreamState("LOG", 3, 1, None),)))
