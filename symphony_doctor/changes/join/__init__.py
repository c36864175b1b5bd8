"""Turns one instance into a cluster, or adds nodes to one: plan, steps, record and undo."""
