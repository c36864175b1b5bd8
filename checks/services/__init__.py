"""Checks of Symphony's own services."""
