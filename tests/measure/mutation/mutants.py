"""The mutants of a module: its syntax tree with one small change each."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

_COMPARED: Final[dict[type[ast.cmpop], type[ast.cmpop]]] = {
    ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt, ast.Eq: ast.NotEq, ast.NotEq: ast.Eq,
    ast.In: ast.NotIn, ast.NotIn: ast.In, ast.Is: ast.IsNot, ast.IsNot: ast.Is,
}  # fmt: skip
_COUNTED: Final[dict[type[ast.operator], type[ast.operator]]] = {
    ast.Add: ast.Sub, ast.Sub: ast.Add, ast.Mult: ast.FloorDiv, ast.Div: ast.Mult, ast.FloorDiv: ast.Mult,
    ast.Mod: ast.Mult, ast.BitAnd: ast.BitOr, ast.BitOr: ast.BitAnd,
}  # fmt: skip
_NAMES: Final = {"any": "all", "all": "any", "min": "max", "max": "min"}
# What these are given is worded for the reader, or names the check itself.
_WORDING: Final = frozenset(
    {"TypeVar", "Remedy", "check", "Gap", "EvidenceEntry", "ValueError", "TypeError", "listing", "verb"}
)
_WORDED: Final = frozenset({"title", "detail", "details", "name", "reason", "summary", "why"})
_OUTSIDE: Final = ("annotation", "returns", "type_params")


@dataclass(frozen=True, slots=True)
class Mutant:
    """One change: where it is, and what stands there before and after."""

    line: int
    before: str
    after: str
    code: ast.Module


@dataclass(frozen=True, slots=True)
class _Place:
    holder: ast.AST
    field: str
    index: int | None
    node: ast.AST

    def put(self, node: ast.AST) -> None:
        if self.index is None:
            setattr(self.holder, self.field, node)
        else:
            getattr(self.holder, self.field)[self.index] = node


def mutants(source: str) -> Iterator[Mutant]:
    """Yield every mutant; the tree of one is good only until the next is asked for."""
    tree = ast.parse(source)
    for place in tuple(_places(tree)):
        for changed in _changes(place):
            ast.copy_location(changed, place.node)
            ast.fix_missing_locations(changed)
            place.put(changed)
            line = getattr(place.node, "lineno", 0)
            yield Mutant(line, _text(place.node), _text(changed), tree)
            place.put(place.node)


def _text(node: ast.AST) -> str:
    text = " ".join(ast.unparse(node).split())
    return text if len(text) <= 90 else f"{text[:87]}..."


def _places(node: ast.AST) -> Iterator[_Place]:
    """Every place of a tree that a test could notice: not annotations, docstrings, names of checks and wording."""
    for field, value in ast.iter_fields(node):
        if field in _OUTSIDE or isinstance(node, ast.Import | ast.ImportFrom | ast.JoinedStr | ast.Raise):
            continue
        if isinstance(node, ast.keyword) and node.arg in _WORDED:
            continue
        if isinstance(node, ast.ClassDef) and field == "keywords":  # as the options of @dataclass
            continue
        many = value if isinstance(value, list) else [value]
        for index, child in enumerate(many):
            if not isinstance(child, ast.AST) or _is_docstring(node, field, child) or _is_no_matter(child):
                continue
            yield _Place(node, field, index if isinstance(value, list) else None, child)
            yield from _places(child)


def _is_docstring(node: ast.AST, field: str, child: ast.AST) -> bool:
    return field == "body" and isinstance(child, ast.Expr) and isinstance(child.value, ast.Constant)


def _is_no_matter(child: ast.AST) -> bool:
    match child:
        case ast.If(test=ast.Name(id="TYPE_CHECKING")) | ast.Assign(targets=[ast.Name(id="__all__")]):
            return True
        case ast.Call(func=ast.Name(id="dataclass")):  # frozen and slots guard against mistakes, and decide nothing
            return True
    return False


def _changes(place: _Place) -> Iterator[ast.AST]:  # noqa: C901, PLR0912 - one case for each kind of change
    node = place.node
    match node:
        case ast.Compare(ops=ops):
            for index, op in enumerate(ops):
                new = [*ops]
                new[index] = _COMPARED[type(op)]()
                yield ast.Compare(node.left, new, node.comparators)
        case ast.BoolOp(op=op):
            yield ast.BoolOp(ast.And() if isinstance(op, ast.Or) else ast.Or(), node.values)
        case ast.UnaryOp(op=ast.Not()):
            yield node.operand
        case ast.UnaryOp(op=ast.USub()):
            yield node.operand
        case ast.BinOp(op=op) if type(op) in _COUNTED:
            yield ast.BinOp(node.left, _COUNTED[type(op)](), node.right)
        case ast.Constant(value=bool()):
            yield ast.Constant(not node.value)
        case ast.Constant(value=int() | float()):
            yield ast.Constant(node.value + 1)  # type: ignore[operator]
        case ast.Constant(value=str() as text) if not _is_wording(place):
            yield ast.Constant("XX" + text)
        case ast.Name(id=name, ctx=ast.Load()) if name in _NAMES:
            yield ast.Name(_NAMES[name], ast.Load())
        case ast.Continue():
            yield ast.Break()
        case ast.Break():
            yield ast.Continue()
        case ast.Expr():
            yield ast.Pass()
        case ast.Return(value=ast.expr() as value) if not (isinstance(value, ast.Constant) and value.value is None):
            yield ast.Return(ast.Constant(None))
        case _:
            pass
    # a condition that none of the above changes
    if place.field in {"test", "ifs"} and isinstance(node, ast.Name | ast.Call | ast.Attribute):
        yield ast.UnaryOp(ast.Not(), node)


def _is_wording(place: _Place) -> bool:
    assert isinstance(place.node, ast.Constant)
    if " " in str(place.node.value) and not isinstance(place.holder, ast.Compare):
        return not (isinstance(place.holder, ast.Call) and _called(place.holder) == "compile")
    return isinstance(place.holder, ast.Call) and _called(place.holder) in _WORDING


def _called(call: ast.Call) -> str:
    return call.func.attr if isinstance(call.func, ast.Attribute) else getattr(call.func, "id", "")
