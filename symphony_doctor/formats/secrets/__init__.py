"""Finds secrets in texts, masks them, and searches all output for those that were read."""
