"""Mistakes in the StatefulSet and in its Service, as `helm upgrade` makes them with wrong values."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from random import Random

from . import manifests
from .deployments import is_deployment_seed
from .entries import misspelled
from .manifests import CONFIG_SECRET, HEADLESS_SERVICE, NAME_VARIABLE, Object
from .mistake import Instruction, Mistake
from .pods import Pods
from .shapes import FULL_HEALTH, KUBERNETES_SEEDS, ORDERED_READY, QUORUM_PROBES, READY, STATEFUL_SET, Chart, Shape

_SHARE_OF_SEEDS = 0.7
_STUCK_AFTER = 12.0
"""Seconds in which the controller replaces a pod, and its container fails."""
_STATEFUL_SET = f"StatefulSet {STATEFUL_SET}"
_SERVICE = f"Service {HEADLESS_SERVICE}"


@dataclass(frozen=True)
class Objects:
    """The objects of a shape, which a kind of mistake changes in place."""

    shape: Shape
    stateful_set: Object
    service: Object

    @property
    def chart(self) -> Chart:
        assert self.shape.chart is not None
        return self.shape.chart

    @property
    def pod(self) -> Object:
        return self.stateful_set["spec"]["template"]["spec"]

    @property
    def container(self) -> Object:
        return self.pod["containers"][0]


@dataclass(frozen=True)
class Edit:
    """A change of the objects. ``owner`` and ``field`` are the patterns by which a screen names it."""

    words: str
    owner: str
    field: str
    victims: tuple[str, ...]
    """the pods that it takes down"""
    deletes_victims: bool = False
    """it has no effect on pods that run, so they are deleted, as by a drain"""


Kind = Callable[[Objects, Random], Edit]


def has_object_mistake(seed: int) -> bool:
    """Tell whether a seed has a mistake in an object in place of its first one on a node."""
    is_drawn = Random(f"object {seed}").random() < _SHARE_OF_SEEDS
    return is_drawn and seed in KUBERNETES_SEEDS and not is_deployment_seed(seed)


def change_object(site: Pods, random: Random) -> Mistake:
    """Apply objects with one mistake. A person applies the former ones, if a screen names the object and the field."""
    objects = Objects(site.shape, site.stateful_set(), manifests.headless_service())
    edit = draw_edit(objects, random)
    site.cluster.apply(objects.service, objects.stateful_set)
    words = edit.words
    if edit.deletes_victims:
        site.delete_pods(*edit.victims)
        words += ", and delete the pods"
    time.sleep(_STUCK_AFTER)
    restore = partial(site.cluster.apply, manifests.headless_service(), site.stateful_set())
    patterns = (edit.owner, edit.field)
    sign = sign_of(*patterns)
    instruction = Instruction("applies the former objects again", patterns, restore, is_last_resort=True)
    return Mistake(edit.victims, words, sign, may_restart=False, instruction=instruction, is_in_object=True)


def sign_of(*patterns: str) -> str:
    """Return the pattern of a text that matches all of some patterns, in any order."""
    return "(?s)" + "".join(f"(?=.*(?:{pattern}))" for pattern in patterns)


def draw_edit(objects: Objects, random: Random) -> Edit:
    """Make one of the mistakes that have an effect in the shape."""
    chart = objects.chart
    kinds: dict[Kind, int] = {
        _scale_down: 4,
        _lower_memory_limit: 2,
        _misspell_image: 2,
        _misdirect_readiness_probe: 1,
        _request_too_much: 1,
        _drop_name_variable: 1 if objects.shape.has_name_variable else 0,
        _misspell_secret: 1 if chart.has_shared_secret else 0,
        _wait_for_quorum_in_order: 4 if chart.policy == ORDERED_READY else 0,
        _hide_unready_pods: 0 if chart.policy == ORDERED_READY else 4,
        _misspell_selector: 2,
    }
    (kind,) = random.choices(list(kinds), list(kinds.values()))
    return kind(objects, random)


def _scale_down(objects: Objects, random: Random) -> Edit:
    nodes = objects.shape.nodes
    replicas = len(nodes) - random.choice((1, 1, 1, 2))
    objects.stateful_set["spec"]["replicas"] = replicas
    return Edit(f"scale the StatefulSet to {replicas}", _STATEFUL_SET, r"spec\.replicas", nodes[replicas:])


def _lower_memory_limit(objects: Objects, _: Random) -> Edit:
    objects.container["resources"] = {"requests": {"memory": "10Mi"}, "limits": {"memory": "10Mi"}}
    return _stuck_rollout(objects, "a memory limit of 10Mi", r"memory limit|limits\.memory")


def _misspell_image(objects: Objects, _: Random) -> Edit:
    objects.container["image"] += "1"
    return _stuck_rollout(objects, "an image that does not exist", r"\bimage\b")


def _misdirect_readiness_probe(objects: Objects, _: Random) -> Edit:
    objects.container["readinessProbe"]["httpGet"]["port"] = 8081
    return _stuck_rollout(objects, "a readiness probe of a closed port", r"readiness ?[Pp]robe")


def _request_too_much(objects: Objects, _: Random) -> Edit:
    objects.container["resources"]["requests"]["cpu"] = "1000"
    return _stuck_rollout(objects, "a request of 1000 processors in place of 1000m", r"requests\.cpu|(CPU|cpu) request")


def _drop_name_variable(objects: Objects, _: Random) -> Edit:
    del objects.container["env"]
    return _stuck_rollout(objects, f"no variable {NAME_VARIABLE}", NAME_VARIABLE)


def _misspell_secret(objects: Objects, _: Random) -> Edit:
    name = misspelled(CONFIG_SECRET)
    (volume,) = (volume for volume in objects.pod["volumes"] if volume["name"] == "config")
    volume["secret"]["secretName"] = name
    return _stuck_rollout(objects, f"a volume of the Secret {name}", f"secretName|Secret {name}")


def _stuck_rollout(objects: Objects, words: str, field: str) -> Edit:
    """A rollout begins with the last pod, and waits until that is ready."""
    return Edit(f"roll out {words}", _STATEFUL_SET, field, objects.shape.nodes[-1:])


def _wait_for_quorum_in_order(objects: Objects, _: Random) -> Edit:
    words = f"let the readiness probe ask {_require_quorum(objects)}"
    field = r"podManagementPolicy|OrderedReady|readiness ?[Pp]robe"
    return Edit(words, _STATEFUL_SET, field, objects.shape.nodes, deletes_victims=True)


def _hide_unready_pods(objects: Objects, _: Random) -> Edit:
    objects.service["spec"]["publishNotReadyAddresses"] = False
    words = f"turn publishNotReadyAddresses off while the readiness probe asks {_require_quorum(objects)}"
    return Edit(words, _SERVICE, "publishNotReadyAddresses", objects.shape.nodes, deletes_victims=True)


def _require_quorum(objects: Objects) -> str:
    """Let the readiness probe fail without a quorum. Return its path."""
    path = objects.chart.readiness
    if path not in QUORUM_PROBES:
        path = FULL_HEALTH if objects.chart.has_monitoring else READY
    objects.container["readinessProbe"]["httpGet"] = manifests.request_of(path)
    return path


def _misspell_selector(objects: Objects, random: Random) -> Edit:
    selector = objects.service["spec"]["selector"]
    selector.update({label: misspelled(value) for label, value in selector.items()})
    nodes = objects.shape.nodes
    victims = random.choice((nodes[-1:], nodes))
    return Edit("misspell the selector of the headless Service", _SERVICE, "selector", victims, deletes_victims=True)
