"""tools/dense_code.py finds compressed statements, and accepts their plain neighbours. `.ci/run` applies it."""

import pytest

from tests.support.tools import tool


def rules(source, *, is_strict):
    return [rule for _, rule in tool("dense_code").violations(source, is_strict=is_strict)]


@pytest.mark.parametrize(
    ("dense", "plain", "applies_everywhere"),
    [
        ("[note] * (not subject)", "[note] * count", True),
        ("node.is_up * 'up'", "node.level * ' '", True),
        ("a, b = x, y", "a, b = b, a", True),
        ("[each.name for each in nodes]", "[node.name for node in nodes]", False),
        ("at = 1", "class Entry:\n    at: float", False),
        ("def since(at): pass", "def since(at):  # a released name\n    pass", False),
        ("[x for row in rows for x in row]", "[row for row in rows if row]", False),
        ("a if b else c if d else e", "a if b else c", False),
        ("for x in rows if wanted else (): pass", "for x in rows: pass", False),
    ],
)
def test_each_rule_has_a_violation_and_a_near_miss(dense, plain, applies_everywhere):
    assert len(rules(dense, is_strict=True)) == 1
    assert bool(rules(dense, is_strict=False)) is applies_everywhere
    assert rules(plain, is_strict=True) == []
