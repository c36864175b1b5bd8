"""The built-in actions. They are loaded in the same way as those of plugins."""
