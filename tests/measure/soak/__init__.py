"""A healthy cluster under load and rolling restarts, on which every warning of the doctor is a false alarm."""
