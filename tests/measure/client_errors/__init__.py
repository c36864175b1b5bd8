"""The output of real client libraries for usual failures, and whether `why` finds the error and only true names in it.

The programs in programs/ take the arguments URL CREDENTIALS STYLE ACTION NAME. The style is ``uncaught``, or
``wrapped`` for an error that the program wraps and logs.
"""
