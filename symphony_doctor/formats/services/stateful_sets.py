"""A StatefulSet and the revisions of its template, as ``kubectl get -o json`` prints them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec import field

from symphony_doctor.formats.services.kubernetes_objects import (
    ApiObject,
    ContainerSpec,
    Metadata,
    PodObject,
    Selector,
    ServiceObject,
)
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.kubernetes import GoverningService, Rollout, StatefulSet

_REVISION_LABEL: Final = "controller-revision-hash"


class _Template(ApiObject, frozen=True):
    metadata: Metadata = field(default_factory=Metadata)
    spec: dict[str, object] = field(default_factory=dict)

    @property
    def containers(self) -> dict[str, Mapping[str, object]]:
        """Return the fields of each container, by its name."""
        listed = self.spec.get("containers")
        containers = listed if isinstance(listed, list) else []
        return {str(container.get("name")): container for container in containers if isinstance(container, dict)}

    def container(self, name: str) -> ContainerSpec:
        """Return a container; one without settings if the template has none of that name."""
        try:
            return msgspec.convert(self.containers.get(name), ContainerSpec)
        except msgspec.ValidationError:
            return ContainerSpec(name)

    def fields_changed_in(self, newer: _Template) -> tuple[str, ...]:
        """Return the fields of the pod and of its containers that differ in a newer template."""
        changed = _different_keys(self.spec, newer.spec)
        if "containers" in changed and self.containers.keys() == newer.containers.keys():
            changed.remove("containers")
            for name, container in self.containers.items():
                changed += _different_keys(container, newer.containers[name])
        return tuple(dict.fromkeys(changed))


def _different_keys(older: Mapping[str, object], newer: Mapping[str, object]) -> list[str]:
    return [key for key in {**older, **newer} if older.get(key) != newer.get(key)]


class _Ordinals(ApiObject, frozen=True):
    start: int = 0


class _RollingUpdate(ApiObject, frozen=True):
    partition: int = 0
    max_unavailable: int | str | None = None
    """the API server drops it unless the feature MaxUnavailableStatefulSet is on"""


class _UpdateStrategy(ApiObject, frozen=True):
    type: str = "RollingUpdate"
    rolling_update: _RollingUpdate | None = None


class _Spec(ApiObject, frozen=True):
    replicas: int = 1
    pod_management_policy: str = "OrderedReady"
    service_name: str = ""
    ordinals: _Ordinals = field(default_factory=_Ordinals)
    selector: Selector = field(default_factory=Selector)
    update_strategy: _UpdateStrategy = field(default_factory=_UpdateStrategy)
    template: _Template = field(default_factory=_Template)


class _Status(ApiObject, frozen=True):
    current_revision: str = ""
    """the revision of the last complete RollingUpdate; under OnDelete it does not advance"""
    current_replicas: int = 0
    update_revision: str = ""


class _RevisionData(ApiObject, frozen=True):
    spec: _Spec = field(default_factory=_Spec)


class RevisionObject(ApiObject, frozen=True):
    """A ControllerRevision, which keeps one template of a StatefulSet."""

    metadata: Metadata = field(default_factory=Metadata)
    revision: int = 0
    data: _RevisionData = field(default_factory=_RevisionData)

    @property
    def template(self) -> _Template:
        """Return the template that it keeps."""
        return self.data.spec.template


class StatefulSetObject(ApiObject, frozen=True):
    """A StatefulSet."""

    metadata: Metadata = field(default_factory=Metadata)
    spec: _Spec = field(default_factory=_Spec)
    status: _Status = field(default_factory=_Status)

    def owns(self, metadata: Metadata) -> bool:
        """Tell whether a pod or a revision belongs to it."""
        return any(
            owner.kind == "StatefulSet" and owner.name == self.metadata.name for owner in metadata.owner_references
        )

    def has_replaced_template_of(self, pod: PodObject) -> bool:
        """Tell whether a pod was made from a former template."""
        revisions = {pod.metadata.labels.get(_REVISION_LABEL, ""), self.status.update_revision}
        return all(revisions) and len(revisions) > 1

    def fields_changed_since(self, pod: PodObject, revisions: Sequence[RevisionObject]) -> tuple[str, ...]:
        """Return the fields in which the template differs from that of a pod; none if its revision is unknown."""
        templates = {revision.metadata.name: revision.template for revision in revisions}
        former = templates.get(pod.metadata.labels.get(_REVISION_LABEL, ""))
        present = templates.get(self.status.update_revision)
        return former.fields_changed_in(present) if former is not None and present is not None else ()

    def described(
        self,
        container: str,
        pods: Sequence[PodObject],
        revisions: Sequence[RevisionObject],
        services: Sequence[ServiceObject] | Missing,
    ) -> StatefulSet:
        """Convert this object to the model's ``StatefulSet``.

        ``container`` is the name of the container that runs the node. The pods, revisions and Services are all those of
        the namespace.
        """
        settings = self.spec.template.container(container)
        history = [revision for revision in revisions if self.owns(revision.metadata)]
        history.sort(key=lambda revision: revision.revision, reverse=True)
        limits_newest_first = (revision.template.container(container).memory_limit for revision in history)
        own_pods = [pod for pod in pods if self.owns(pod.metadata)]
        rolling_update = self.spec.update_strategy.rolling_update or _RollingUpdate()
        return StatefulSet(
            namespace=self.metadata.namespace,
            name=self.metadata.name,
            container=container,
            replicas=self.spec.replicas,
            pods=tuple(pod.metadata.name for pod in own_pods),
            first_ordinal=self.spec.ordinals.start,
            starts_in_order=self.spec.replicas > 1 and self.spec.pod_management_policy == "OrderedReady",
            replaces_pods=self._replaces_pods,
            selector=tuple(self.spec.selector.match_labels.items()),
            service_name=self.spec.service_name,
            service=self._governing_service(services),
            ready_probes=settings.ready_probes,
            liveness=settings.liveness,
            memory_limit=settings.memory_limit,
            # the most recent limit that differs from the present one; empty if it has never changed
            former_memory_limit=next((limit for limit in limits_newest_first if limit != settings.memory_limit), ""),
            rollout=self._rollout(history, own_pods),
            partition=rolling_update.partition,
            max_unavailable=self._count_of(rolling_update.max_unavailable),
        )

    @property
    def _replaces_pods(self) -> bool:
        return self.spec.update_strategy.type == "RollingUpdate"

    def _count_of(self, amount: int | str | None) -> int | None:
        """Convert a number or a percentage of the replicas to pods. The controller rounds down, but not below 1."""
        if not isinstance(amount, str):
            return amount
        percent = re.fullmatch(r"([0-9]{1,3})%", amount)
        return max(1, int(percent[1]) * self.spec.replicas // 100) if percent else None

    def _governing_service(self, services: Sequence[ServiceObject] | Missing) -> Evidence[GoverningService]:
        """Describe the Service in ``serviceName``, which gives the pods their DNS names.

        The result is missing if the Services of the namespace could not be read.
        """
        if isinstance(services, Missing):
            return services
        where = f"service {self.metadata.namespace}/{self.spec.service_name}"
        service = next((service for service in services if service.metadata.name == self.spec.service_name), None)
        if service is None:
            return Seen(GoverningService(exists=False), where)
        governing_service = GoverningService(
            exists=True,
            is_headless=service.is_headless,
            selects_pods=service.selects(self.spec.template.metadata.labels),
            publishes_unready_pods=service.spec.publish_not_ready_addresses,
        )
        return Seen(governing_service, where)

    def _rollout(self, history: Sequence[RevisionObject], pods: Sequence[PodObject]) -> Rollout | None:
        """Describe the running update of the template; ``None`` if there is none, or a revision is unknown.

        ``history`` has the newest revision first.
        """
        if self._replaces_pods:
            working = {self.status.current_revision}
        else:
            ready_pods = (pod for pod in pods if pod.status.readiness.status == "True")
            working = {pod.metadata.labels.get(_REVISION_LABEL, "") for pod in ready_pods}
        working.discard(self.status.update_revision)
        former = next((revision for revision in history if revision.metadata.name in working), None)
        present = next(
            (revision for revision in history if revision.metadata.name == self.status.update_revision), None
        )
        if former is None or present is None:
            return None
        return Rollout(former.revision, former.template.fields_changed_in(present.template), self._pinned_pods())

    def _pinned_pods(self) -> tuple[str, ...]:
        """Return the pods that the controller creates from the former template again (newVersionedStatefulSetPod)."""
        if not self._replaces_pods:
            return ()
        rolling_update = self.spec.update_strategy.rolling_update
        # without that block, the limit is the number of former pods that remain after the deletion
        count = rolling_update.partition if rolling_update else self.status.current_replicas - 1
        first = self.spec.ordinals.start
        return tuple(f"{self.metadata.name}-{first + index}" for index in range(min(count, self.spec.replicas)))
