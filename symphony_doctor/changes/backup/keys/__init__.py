"""Single keys and objects of a backup: comparing them with the cluster, and writing them back."""
