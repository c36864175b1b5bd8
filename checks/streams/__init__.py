"""Checks of streams, consumers, stores and the meta group."""
