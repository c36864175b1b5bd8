"""The use cases of ``backup``: save, restore, compare keys, and test a restore."""
