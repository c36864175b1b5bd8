"""The effective settings of a request: one table of fields, judged for each owner that the request passes.

``table`` states for each field what its absence means and which operations it restricts. ``owners`` collects the users,
accounts, streams, consumers and servers on the request's path. ``restrictions`` applies the one to the other.
"""
