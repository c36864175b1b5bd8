"""Kinds of names: keys of accounts and servers, and addresses."""

from __future__ import annotations

import re


def is_account_key(name: str) -> bool:
    """Return whether a name has the form of an account's public key. Without an operator, accounts have plain names."""
    return re.fullmatch(r"A[A-Z2-7]{55}", name) is not None


def is_server_id(name: str) -> bool:
    """Return whether a name has the form of the public key that a server makes at each start."""
    return re.fullmatch(r"N[A-Z2-7]{55}", name) is not None


def is_address(host: str) -> bool:
    """Return whether a host is an IP address, and not a name."""
    return ":" in host or host.replace(".", "").isdigit()


def format_address(host: str, port: int) -> str:
    """Return ``host:port``, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
