"""The path of one request through a cluster, for `why`.

A *complaint* is a user's error with the names of the request. A *link* is one thing that the request needs, such as
its account or its stream. The inquiries collect evidence, and each link turns that evidence into *notes*.
"""
