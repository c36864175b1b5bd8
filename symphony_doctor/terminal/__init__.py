"""Messages on a terminal: wrapped prose, and the line of a wait."""
