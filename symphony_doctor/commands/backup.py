"""``symphony-doctor backup``: save, inspect, verify and restore backups."""

from __future__ import annotations

import click


@click.group("backup")
def command() -> None:
    """Back up a running cluster, check a backup, or restore it."""
