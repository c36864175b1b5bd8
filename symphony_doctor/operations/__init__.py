"""The only code that touches a node: stop, start, write a file, put aside, copy. Each operation checks its effect."""
