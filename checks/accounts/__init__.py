"""Checks of accounts and of the resolver."""
