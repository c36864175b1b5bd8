"""A remedy that nobody has followed is not recommended."""

from __future__ import annotations

import pytest

from .catalogue import changing_remedies, names_of, requests_by_hand
from .following import changes
from .proofs import ELSEWHERE, NO_DATA, NOT_FOLLOWED, PROOFS, SAME
from .scenarios import FAST, SCENARIOS

REMEDIES = {str(each) for each in changing_remedies()}


def test_every_remedy_that_changes_something_is_followed_in_a_scenario() -> None:
    unproven = REMEDIES - PROOFS.keys() - SAME.keys() - ELSEWHERE.keys() - NO_DATA
    assert unproven == NOT_FOLLOWED, (
        f"add a scenario that follows them, and name it in proofs.py: {sorted(unproven ^ NOT_FOLLOWED)}"
    )


BY_HAND = {
    "_save_open_files": "it restores a backup, which is the only copy for that time",
    "_try_backup": "it only saves a stream, and may fail",
    "back_up_and_restore": "it restores backups",
    "share_identity": "only its variant that restores backups has requests",
    "bring_back": "it needs a node that is down or removed; `fix` scales the streams when that node runs",
    "deliver_again": "only an application can use its second consumer, which keeps messages until it is deleted",
}


def test_fix_can_send_every_request_of_a_remedy_but_these() -> None:
    assert requests_by_hand() == BY_HAND.keys()


def test_every_proof_is_of_a_remedy_and_has_its_scenario() -> None:
    assert {*PROOFS, *SAME, *ELSEWHERE, *NO_DATA} <= REMEDIES
    assert {*PROOFS.values(), *FAST} <= SCENARIOS.keys()
    assert set(SAME.values()) <= PROOFS.keys()
    assert all(each.split()[1] == other.split()[1] for each, other in SAME.items())


@pytest.mark.parametrize(
    ("code", "title", "name"),
    [
        ("QU002", "Start Symphony on node2 and check its log", "QU002 start"),
        ("JS001", "Once node2 is up: Scale to 3 replicas, with credentials of account bob (A…B)", "JS001 _to_replicas"),
        (
            "QU001",
            "Start Symphony on node2 and check its log. First: Make sure that it is not empty",
            "QU001 start",
        ),
    ],
)
def test_a_title_of_a_report_is_found_in_the_catalogue(code: str, title: str, name: str) -> None:
    assert names_of(code, title) == {name}


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("sudo systemctl restart symphony", True),
        ("sudo journalctl -u symphony -n 200 --no-pager", False),
        ("nats server cluster peer-remove node4 -f", True),
        ("nats server list", False),
        ("nats req --replies 0 --raw '$SYS.REQ.CLAIMS.LIST' ''", False),
        ("nats req --replies 0 '$JS.API.META.RESCUE' '{}'", True),
        ("awk 1 < a.jwt | nats req --replies 0 '$SYS.REQ.CLAIMS.UPDATE' --force-stdin", True),
        ("nats stream info S", False),
        ("nats stream edit S --replicas 3 -f", True),
        ("symphony-doctor fix --select JS001", True),
        ("symphony-doctor run --wait 2m", False),
        ("sudo rm -r storage", True),
        ("# systemd", False),
    ],
)
def test_commands_that_change_something(line: str, *, expected: bool) -> None:
    assert changes(line) is expected
