"""Detection of secrets, by the form of a value and by the name of its key."""
