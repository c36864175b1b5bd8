"""Finds out what is wrong with a Symphony cluster, root cause first."""

__version__ = "0.6.0"

__commit__ = "$Format:%H$"
"""The commit, which ``git archive`` fills in here: releases are built from such an archive."""
