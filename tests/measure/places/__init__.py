"""The faults of the lab in containers and pods, compared with the same cluster read as directories.

The containers use the network of the machine. Both diagnoses must have the same code, severity and nodes in all
findings outside the family K8. A broken cluster can change between them, so they are compared up to three times.
Without ``--debug-pods``, the findings differ if a pod does not run, because its volume cannot be read.
"""
