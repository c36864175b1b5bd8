"""The plan for the mirrors and sources of a restored stream, without a server."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.follower_plan import whole_plan
from symphony_doctor.changes.backup.restore.history import RestoreHistory
from symphony_doctor.changes.backup.restore.origins import OriginIndex
from symphony_doctor.changes.backup.restore.plan import RestoreAction, RestorePlan, RestoreSelection, RestoreSituation
from symphony_doctor.changes.backup.restore.sources import with_equivalent_filters
from symphony_doctor.changes.jetstream.server_reports import ConsumerRecord, StreamRecord
from symphony_doctor.changes.session.session import ClusterChanged
from symphony_doctor.formats.backup_manifest import BackupManifest, SavedAccount
from symphony_doctor.testing import USER, healthy
from symphony_doctor.testing.parts import SYMPHONY
from symphony_doctor.workflows.backup.restore import _require_within_confirmed
from tests.support.made_backups import CREATED, saved_stream

SHARES = "KV_symphony_shares"
IMPORTS = [
    {"type": "stream", "account": "EVENTS", "subject": "sym.>"},
    {"type": "service", "account": "OTHER", "subject": "$JS.API.>", "local_subject": "other.API.>"},
    {
        "type": "service",
        "account": SYMPHONY,
        "subject": "$JS.API.CONSUMER.*.>",
        "local_subject": "sym.API.CONSUMER.$1.>",
    },
    {
        "type": "service",
        "account": "ONE",
        "subject": "$JS.one.API.CONSUMER.CREATE.LOG",
        "to": "$JS.API.CONSUMER.CREATE.LOG",
    },
]
INDEX = OriginIndex({USER: IMPORTS})


def mirror(name: str, of: str = SHARES, api: str = "sym.API", storage: str = "memory", **fields: Any) -> StreamRecord:
    config = {"name": name, "storage": storage, "mirror": {"name": of, "external": {"api": api}}}
    return StreamRecord(USER, name, config, 20, 1, 20, copies={"node1": 20}, created=CREATED, **fields)


def plan_of(*mirrors: StreamRecord, confirmed: str = "", locked: str = "") -> RestorePlan:
    """Return the plan for a system bucket that was deleted at sequence 20, and saved at 10."""
    now = datetime.now(UTC)
    streams = (saved_stream(SHARES, 10, account=SYMPHONY),)
    manifest = BackupManifest(
        started_at=now, finished_at=now, accounts=(SavedAccount(SYMPHONY, "symphony"),), streams=streams
    )
    live = {each.key: each for each in mirrors}
    situation = RestoreSituation(
        manifest,
        {},
        healthy(),
        live,
        RestoreHistory(),
        frozenset(),
        lambda key, _: "No login" if key == locked else "",
        index=INDEX,
    )
    return whole_plan(situation, RestoreSelection(confirmed=frozenset({confirmed})))


def actions(plan: RestorePlan) -> dict[str, RestoreAction]:
    return {each.saved.name: each.action for each in plan.streams if each.saved.account == USER}


@pytest.mark.parametrize(
    ("api", "name", "account"),
    [
        ("", "LOG", USER),
        ("sym.API", "LOG", SYMPHONY),
        ("other.API", "LOG", "OTHER"),
        ("$JS.one.API", "LOG", "ONE"),
        ("$JS.one.API", "NEXT", ""),
        ("$JS.hub.API", "LOG", ""),
    ],
)
def test_an_origin_is_found_through_the_imports(api: str, name: str, account: str) -> None:
    assert INDEX.find(USER, {"name": name, "external": {"api": api}}) == (account, name)


def test_one_view_of_a_lost_bucket_is_saved_and_the_mirror_of_a_namesake_stays() -> None:
    plan = plan_of(mirror("A"), mirror("B"), mirror("FOREIGN", api="other.API"))
    assert actions(plan) == {"A": RestoreAction.REPLACE, "B": RestoreAction.REPLACE_EMPTY}
    assert plan.is_complete


@pytest.mark.parametrize(
    ("last_sequences", "saved"),
    [((5, 20, 20), "AB"), ((20, 5, 15), "A"), ((12, 5, 20), "AC"), ((0, 20, 0), "B")],
)
def test_the_most_advanced_view_of_a_lost_bucket_is_saved(last_sequences: tuple[int, ...], saved: str) -> None:
    views = (replace(mirror(name), last=last) for name, last in zip("ABC", last_sequences, strict=True))
    planned = actions(plan_of(*views))
    assert {name for name, action in planned.items() if action is RestoreAction.REPLACE} == set(saved)


def test_a_view_that_advances_after_the_confirmation_is_saved_but_a_new_view_outdates_the_plan() -> None:
    confirmed = plan_of(mirror("A"), mirror("B"))
    advanced = plan_of(mirror("A"), replace(mirror("B"), last=21))
    assert actions(advanced)["B"] is RestoreAction.REPLACE
    _require_within_confirmed(confirmed, advanced, None)
    with pytest.raises(ClusterChanged, match="C was changed"):
        _require_within_confirmed(confirmed, plan_of(mirror("A"), mirror("B"), mirror("C")), None)


def test_a_mirror_on_disk_needs_its_own_word_and_its_mirror_waits_for_it() -> None:
    both = mirror("DISK", storage="file"), mirror("SECOND", "DISK", "")
    assert actions(plan := plan_of(*both, confirmed=SHARES)) == {"DISK": RestoreAction.UNCONFIRMED}
    assert actions(plan_of(*both, confirmed=plan.streams[-1].confirm_with)) == {
        "DISK": RestoreAction.REPLACE,
        "SECOND": RestoreAction.UNCONFIRMED,
    }


def test_a_mirror_without_a_login_is_refused_and_that_of_a_refused_origin_stays() -> None:
    assert actions(plan_of(mirror("A"), locked=USER)) == {"A": RestoreAction.REFUSE}
    assert actions(plan_of(mirror("A"), locked=SYMPHONY)) == {}


def test_no_consumer_of_a_mirror_stays_beyond_the_restored_origin() -> None:
    consumers = tuple(ConsumerRecord(f"at{at}", {"durable_name": f"at{at}"}, at, at) for at in (4, 20))
    step = plan_of(mirror("A", consumers=(*consumers, ConsumerRecord("watcher", {}, 20, 20)))).streams[-1]
    assert [each.acknowledged for each in step.saved.consumers] == [4, 10]


def test_a_source_gets_new_filters_for_the_same_subjects_at_each_restore() -> None:
    once = with_equivalent_filters({"name": "LOG", "filter_subject": "a.>", "opt_start_seq": 7}, CREATED)
    assert once.keys() == {"name", "subject_transforms", "opt_start_time"}
    assert [each["src"] for each in once["subject_transforms"]] == ["a.*", "a.*.>"]
    assert [each["src"] for each in with_equivalent_filters(once, CREATED)["subject_transforms"]] == [
        "a.*",
        "a.*.*",
        "a.*.*.>",
    ]
