"""Check metadata that controls how `why` and file repairs use a finding."""

from __future__ import annotations

import string
from enum import Enum, Flag, auto
from typing import Final

from msgspec import Struct

LINKS: Final = ("account", "stream", "mirror", "consumer", "client", "servers")
"""The links of `why` that show the findings of checks."""

_LINK_OF_FAMILY: Final = {"AC": "account", "CO": "consumer", "JS": "stream"}


class RequestEffect(Enum):
    """How the findings of a check affect the request of a NATS client now."""

    NONE = auto()
    """they are about something else, or about a later start or failure"""
    ONLY_ERRORS = auto()
    """its errors are possible causes; its warnings are about a time in the future"""
    POSSIBLE = auto()
    """they are possible causes"""
    LIKELY = auto()
    """they come first among the possible causes of their link"""
    CERTAIN = auto()
    """they fail their link"""


class DamagedFiles(Flag):
    """The damage from which the findings of a check can follow. The doctor adds its repair to their remedies."""

    NONE = 0
    SETTINGS = auto()
    """settings in nats.config or symphony.config"""
    WHOLE = auto()
    """with ``SETTINGS``: a whole file, so that the finding stands for the others with the same repair"""
    TLS = auto()
    """a certificate, its key or its CA certificate"""


class Traits(Struct, frozen=True):
    """The properties of a check that its result and its findings carry."""

    link: str = "servers"
    affects_requests: RequestEffect = RequestEffect.POSSIBLE
    from_damaged_files: DamagedFiles = DamagedFiles.NONE


DEFAULT_TRAITS: Final = Traits()


def default_link(code: str) -> str:
    """Return the link of a check that declares none."""
    return _LINK_OF_FAMILY.get(code.rstrip(string.digits), DEFAULT_TRAITS.link)
