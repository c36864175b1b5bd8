"""The only built-in code that changes a node: it stops and starts it, and writes, moves and copies its files."""
