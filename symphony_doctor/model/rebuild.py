"""The parts of the rebuild of a node."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.model.steps import AnyStep, ChangeOwner


class RebuildPart(Struct, frozen=True):
    """The changes that a rebuild makes to the files, or to the data, of a stopped node. Without steps it makes none."""

    names: tuple[str, ...] = ()
    """the things that are rebuilt, for the title: ``nats.config``, ``the store``"""
    steps: tuple[AnyStep, ...] = ()
    refusal: str = ""
    """why the node must not be rebuilt now, as a sentence without a full stop"""
    loss: str = ""
    """what the cluster no longer has afterwards, as a sentence without a full stop; it needs a typed confirmation"""
    owners: tuple[ChangeOwner, ...] = ()
    """changes of owners. They precede the stop, so that the server can still flush its buffers"""
    needs_start: bool = False
    """the node needs a stop and a start even without ``steps``"""
    refills: bool = False
    """the steps keep the node from leading a stream whose files it has lost"""
