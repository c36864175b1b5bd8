"""Checks of routes between the nodes."""
