"""Backups of a whole cluster: their format, saving, verifying and restoring."""
