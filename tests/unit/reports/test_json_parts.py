"""JSON in parts is the same document as JSON in one piece, and secrets are masked in every part."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.output.reports.json_parts import ITEMS, json_parts
from symphony_doctor.output.terminal.output import write_clean


@pytest.mark.parametrize(("count", "parts"), [(0, 1), (1, 1), (ITEMS, 1), (ITEMS + 1, 2), (2 * ITEMS, 2)])
def test_the_parts_are_the_indented_document(count: int, parts: int) -> None:
    frame = {"inner": {"list": []}, "text": '\n  "list": [', "list": [], "last": "\u00e4\udc80"}

    def item(number: int) -> object:
        return {"number": number, "lines": ["a\nb"], "none": []}

    found = [*json_parts(frame, "list", range(count), item)]

    assert "".join(found) == json.dumps({**frame, "list": [*map(item, range(count))]}, indent=2) + "\n"
    assert len(found) == parts


def test_secrets_are_masked_in_all_parts_and_counted_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    secrets = Secrets(bytes(32))
    secret = "Tr0ub4dor-3-horse"
    path = tmp_path / "report.json"
    mark = secrets.fingerprint(secret)
    items = [secret, *["x"] * ITEMS, secret]

    write_clean(json_parts({"list": []}, "list", items, str), secrets, path, form=Form.QUOTED)

    assert json.loads(path.read_text()) == {"list": [mark, *["x"] * ITEMS, mark]}
    (notice,) = capsys.readouterr().err.splitlines()
    assert "masked secrets in 2 places" in notice
