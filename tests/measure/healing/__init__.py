"""Repairs measured: a cluster with data is broken, `fix --restart` runs, and all data is compared."""
