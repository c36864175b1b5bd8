"""The table of settings, and the errors and lines that it is compared with."""

import re
from itertools import chain

import pytest

from symphony_doctor.diagnosis.why.settings.model import OwnerKind, ValueUnit, format_setting_value
from symphony_doctor.diagnosis.why.settings.table import FIELDS, kinds_that_cause
from symphony_doctor.formats.nats.known_errors import exact_error, known_error
from tests.measure.requests import fields as server_types

ROWS = list(chain.from_iterable(FIELDS.values()))


def test_each_row_that_can_be_a_cause_has_a_remedy():
    causes = [row for row in ROWS if row.operations or row.errors]
    assert len(causes) > 80
    assert [row.name for row in causes if not row.fix] == []
    assert [row.name for row in ROWS if re.search(f"{row.errors or '$^'}|{row.words or '$^'}", "nats: timeout")] == []


@pytest.mark.parametrize(("owner", "kind"), [("stream", OwnerKind.STREAM), ("consumer", OwnerKind.CONSUMER)])
def test_the_table_has_each_field_of_the_servers_types(owner, kind):
    """The generator's list is taken from the server's source, independently of the table."""
    wanted = {field.name.partition(".")[0] for field in server_types.FIELDS.values() if field.owner == owner}
    assert wanted - {row.name.partition(".")[0] for row in FIELDS[kind]} == set()


@pytest.mark.parametrize(
    ("error", "kinds"),
    [
        ("nats: maximum payload exceeded", {OwnerKind.USER, OwnerKind.ACCOUNT, OwnerKind.SERVER}),
        ("maximum consumers limit reached", {OwnerKind.STORAGE, OwnerKind.STREAM, OwnerKind.SERVER}),
        ("nats: timeout", set()),
    ],
)
def test_an_error_leads_to_all_owners_of_its_limit(error, kinds):
    assert kinds_that_cause(error) == kinds


@pytest.mark.parametrize(
    "line",
    [
        "10.0.0.9:6222 - rid:7 - maximum control line exceeded",
        "10.0.0.9:1 - rid:7 - Route Error 'maximum control line'",
    ],
)
def test_a_line_about_a_route_is_not_blamed_on_a_client(line):
    assert "route" in known_error(line).cause
    assert exact_error(line) is known_error(line)


def test_the_same_words_about_a_client_are():
    assert exact_error("10.0.0.9:5000 - cid:7 - maximum control line exceeded").links == ("client",)
    assert exact_error("10.0.0.9:6222 - rid:7 - maximum payload exceeded") is None


@pytest.mark.parametrize(
    ("value", "unit", "words"),
    [
        (120 * 10**9, ValueUnit.NANOSECONDS, "2 min"),
        (2 * 10**8, ValueUnit.NANOSECONDS, "0.2 s"),
        (-1, ValueUnit.BYTES, "-1"),
        (0, ValueUnit.BYTES, "0"),
        (False, ValueUnit.PLAIN, "false"),
        (["a", "b", "c", "d"], ValueUnit.PLAIN, "a, b, c and 1 more"),
        ({"password": "hunter2"}, ValueUnit.HIDDEN, "(a text)"),
    ],
)
def test_a_value_is_shown_with_its_unit(value, unit, words):
    assert format_setting_value(value, unit) == words
