"""Changes of one field in a plan, and the order in which a seed tries them."""

from __future__ import annotations

import copy
import math
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from random import Random
from typing import Any

from .baselines import Plan
from .fields import ANY, FIELDS, Field
from .values import UNRESTRICTIVE, values_of

_DRAWS_FOR_AN_OWNER = 40
_VALUES_FOR_A_FIELD = 3
_DRAWS_FOR_THE_SERVERS = 6
"""Each of these starts a lab."""


@dataclass(frozen=True)
class Draw:
    full_name: str
    value: Any
    """`None` omits the field"""
    index: int = 0
    """which import, export or source has the field"""

    @property
    def field(self) -> Field:
        return FIELDS[self.full_name]

    def old_value(self, plan: Plan) -> Any:
        value = _anchors(self.field, plan)[self.index]
        for step in self.field.path:
            value = (value or {}).get(step)
        return value

    def applied_to(self, plan: Plan) -> Plan:
        changed = copy.deepcopy(plan)
        parent = _anchors(self.field, changed)[self.index]
        *steps, name = self.field.path
        for step in steps:
            parent = parent.setdefault(step, _neutral_object(step, plan))
        if self.value is None:
            parent.pop(name, None)
        else:
            parent[name] = self.value
        return changed


def applies(field: Field, plan: Plan) -> bool:
    """Tell whether the plan has the object that contains a field."""
    return bool(_anchors(field, plan))


def candidates(plan: Plan, fields: list[Field], random: Random) -> Iterator[Draw]:
    """Yield draws, owner by owner. An owner with more fields is more likely to come first, by their square root."""
    by_owner: dict[str, list[Field]] = {}
    for field in fields:
        if applies(field, plan):
            by_owner.setdefault(field.owner, []).append(field)
    while by_owner:
        weights = [math.sqrt(len(owned)) for owned in by_owner.values()]
        (owner,) = random.choices(list(by_owner), weights)
        count = _DRAWS_FOR_THE_SERVERS if owner == "server" else _DRAWS_FOR_AN_OWNER
        yield from islice(_draws_of(by_owner.pop(owner), plan, random), count)


def _draws_of(fields: list[Field], plan: Plan, random: Random) -> Iterator[Draw]:
    """Yield several values of a field in a row, so that a field with few harmful values is not at a disadvantage."""
    for field in random.sample(fields, len(fields)):
        draws = [
            Draw(field.full_name, value, index)
            for index in range(len(_anchors(field, plan)))
            for value in values_of(field.kind, Draw(field.full_name, None, index).old_value(plan), plan["subjects"])
        ]
        random.shuffle(draws)
        if len(fields) == 1:
            yield from draws
        elif field.owner == "server":
            yield next(draw for draw in draws if draw.field.kind == "flag" or draw.value not in UNRESTRICTIVE)
        else:
            yield from draws[:_VALUES_FOR_A_FIELD]


def _anchors(field: Field, plan: Plan) -> list[dict[str, Any]]:
    objects = [plan]
    for step in field.anchor:
        if step == ANY:
            objects = [entry for entries in objects for entry in entries]
        else:
            objects = [parent[step] for parent in objects if step in parent]
    return objects


def _neutral_object(name: str, plan: Plan) -> dict[str, Any]:
    """Return the other fields that an added object needs to be valid, with values that have no effect."""
    subject = plan["subjects"][0]
    neutral = {
        "mapping": {"mappings": subject, "subject": subject, "weight": 100},
        "republish": {"src": ">", "dest": "republished.>"},
        "subject_transform": {"src": plan.get("subject", subject), "dest": plan.get("subject", subject)},
        "service_latency": {"sampling": 100, "results": "latency.results"},
        "trace": {"dest": "trace.results"},
    }
    return neutral.get(name, {})
