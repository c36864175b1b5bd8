"""Every fault of the lab on hosts: it is found as docs/access.md has it, and with any access nothing false is said."""

from __future__ import annotations

from pathlib import Path

import pytest

from .faults import ACCESS, ANY, FAULTS, FAULTY, NEVER, SAME, SSH, SYMPTOMS, broken, diagnose, documented
from .lab import roots

USUAL = ("Symphony seed", "system account")


def test_the_table_has_every_fault_and_the_best_access_finds_each() -> None:
    table = documented()
    assert table.keys() == FAULTS.keys()
    assert NEVER not in {cells[-1] for cells in table.values()}


@pytest.mark.cluster
@pytest.mark.parametrize(
    "kinds", [USUAL, pytest.param(("meta log", "monitoring port"), marks=pytest.mark.thorough)], ids=["seeds", "others"]
)
@pytest.mark.parametrize("fault", FAULTS)
def test_fault(fault: str, kinds: tuple[str, ...], tmp_path: Path) -> None:
    places = dict(zip(ACCESS, documented()[fault], strict=True))
    codes = {FAULTS[fault].code, SAME.get(fault, FAULTS[fault].code)}
    runs = {(kinds[0], ANY), (kinds[1], SSH), *((each, places[each]) for each in kinds if places[each] != NEVER)}
    if places[kinds[0]] == ANY:
        # that includes the node with the fault, whose evidence differs most
        runs.add((kinds[0], FAULTY))
    with broken(fault, tmp_path) as (lab, made):
        for access, place in sorted(runs):
            done = diagnose(lab, made, access, place)
            found = {code for code, _ in roots(done)}
            assert found <= codes | SYMPTOMS.get(fault, set()), (access, place, done.out)
            if places[access] in {place, ANY} or (place == SSH and places[access] != NEVER):
                assert found & codes, (access, place, done.out)
            is_alone = fault == "wizard-showing" and place not in {ANY, SSH}
            assert len(done.report["cluster"]["nodes"]) == (1 if is_alone else len(lab.nodes))
            remedies = [each["remedies"] for each in done.report["findings"]]
            assert (done.report["summary"]["crashed"], "nats-server" in str(remedies)) == (0, False)
