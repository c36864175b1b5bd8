"""The only built-in code that changes a node: stop, start, write a file, put aside, copy."""
