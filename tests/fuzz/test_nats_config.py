"""Some of the files that the program beside makes: reader and server agree, or differ as they are known to."""

from __future__ import annotations

import pytest

from symphony_doctor.lab.server import find_server

from .nats_config import MEANT, judge_all

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def test_the_reader_and_the_server_agree() -> None:
    found = list(judge_all(find_server(), range(150)))
    assert [each.case.main for each in found if not each.agreed and not each.kind.startswith(MEANT)] == []
    kinds = [each.kind for each in found]
    assert min(kinds.count("both accept"), kinds.count("both refuse")) >= 40
    # the values are compared as well, where the server tells their digest
    assert sum(each.server.digest is not None for each in found) >= 25
