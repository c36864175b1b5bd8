"""Checks are loaded, selected, run and folded here."""
