"""One call of the command line, as the handler of its errors needs to know it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from symphony_doctor.model.offers import carrying_options

if TYPE_CHECKING:
    from symphony_doctor.formats.secrets.redaction import Secrets


class CommandInvocation:
    """The typed arguments, whether tracebacks are shown (``--debug``), and the registries of secrets."""

    def __init__(self, arguments: tuple[str, ...] = ()) -> None:
        self.arguments = arguments
        self.debug = False
        self.registries: list[Secrets] = []


def is_debugging() -> bool:
    """Tell whether this call has ``--debug``."""
    context = click.get_current_context(silent=True)
    invocation = context.find_object(CommandInvocation) if context is not None else None
    return invocation is not None and invocation.debug


def is_verbose() -> bool:
    """Tell whether this call has ``--verbose``."""
    context = click.get_current_context(silent=True)
    return context is not None and bool(context.params.get("verbose"))


def carry(**options: object) -> None:
    """Let the commands that this call offers repeat some of its options: the fields of ``CarriedOptions``."""
    click.get_current_context().with_resource(carrying_options(**options))


def remember(secrets: Secrets) -> Secrets:
    """Let the crash log of this call mask the secrets of a registry; return the registry."""
    context = click.get_current_context(silent=True)
    invocation = context.find_object(CommandInvocation) if context is not None else None
    if invocation is not None:
        invocation.registries.append(secrets)
    return secrets
