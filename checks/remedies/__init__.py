"""Remedies that several checks recommend."""
