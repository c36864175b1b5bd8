"""Derives the configuration files of a node from those of other nodes, for `join` and for the repairs of `fix`."""
