"""The probe: acts as a client through each node and public address, with a temporary bucket."""
