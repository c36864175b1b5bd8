"""The conditions, the usages and the evidence that the rows of the table refer to, by their subject."""
