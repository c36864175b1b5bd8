"""No decision reads the known losses of a forecast without its unknowns."""

from __future__ import annotations

import ast
from pathlib import Path

from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.safety.prediction import Danger, Forecast, PossibleLoss, PredictedLoss
from symphony_doctor.safety.refusal import refusal_of_forecast

ROOT = Path(__file__).parents[2]
UNREAD = Missing.of(Reason.READ_TIMED_OUT)
LOSS = PredictedLoss("node2", Danger.LAST_COPY, (StreamKey("A", "ORDERS"),))


def lines_that_read_losses(source: str) -> list[int]:
    """Return the lines that read an attribute ``losses``, unless a class reads its own."""
    return [
        each.lineno
        for each in ast.walk(ast.parse(source))
        if (isinstance(each, ast.Attribute) and each.attr == "losses" and ast.unparse(each.value) != "self")
        or (isinstance(each, ast.MatchClass) and ast.unparse(each.cls) == "Forecast")
    ]


def test_the_product_reads_risks_and_never_losses() -> None:
    sources = {path: path.read_text() for name in ("symphony_doctor", "checks") for path in (ROOT / name).rglob("*.py")}
    found = [
        f"{path.relative_to(ROOT)}:{line}"
        for path, source in sources.items()
        # a module gets a forecast from that method, or names the type of its parameter
        if ".forecast(" in source or "Forecast" in source
        for line in lines_that_read_losses(source)
    ]
    assert sources
    assert found == [], "use Forecast.risks, which includes what is unknown"


def test_a_reader_of_losses_is_found() -> None:
    assert lines_that_read_losses("if prediction.forecast(step, nodes).losses:\n    pass") == [1]
    assert lines_that_read_losses("match found:\n    case Forecast(()):\n        pass") == [2]
    assert lines_that_read_losses("if prediction.forecast(step, nodes).risks:\n    pass") == []


def test_risks_are_the_known_losses_and_then_the_unknown() -> None:
    assert Forecast((LOSS,), (("node3", UNREAD),)).risks == (LOSS, PossibleLoss("node3", UNREAD))


def test_only_a_step_that_is_known_to_be_safe_has_no_objection() -> None:
    assert refusal_of_forecast(Operation.REMOVE, Forecast()) == ""
    assert "ORDERS would be lost" in refusal_of_forecast(Operation.REMOVE, Forecast((LOSS,)))
    assert "only copy on node3" in refusal_of_forecast(Operation.REMOVE, Forecast((), (("node3", UNREAD),)))
