"""Removing old backups, without losing the last copy of a stream."""
