"""Checks of what `probe` has tried. `run` does not have them."""
