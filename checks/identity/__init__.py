"""Checks of the operator and the system account."""
