"""Printed remedies, followed word for word on real servers with data. ``__main__`` has the steps.

A round follows up to three reports in a row. A round is *healed* if no finding is left and the data is complete. *Data
lost* means that something existed after the fault, and does not exist at the end. The score counts every round in FILE,
so use one file for one commit.

Every remedy that changes something needs a scenario in `tests/measure/remedies/proofs.py`.
`tests/measure/remedies/test_proofs.py` checks this without servers; `NOT_FOLLOWED` lists the three that lack one. Some
scenarios are part of the test suite.
"""
