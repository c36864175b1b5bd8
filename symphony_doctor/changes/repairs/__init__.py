"""Repairs: typed actions, the plan, and its execution."""
