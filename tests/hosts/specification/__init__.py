"""The procedures of Symphony's High Availability page, followed literally by an operator without system credentials.

``steps.py`` has the procedures, and ``screens.py`` what the doctor must say after each. tests/recorded judges the same
screens without servers.
"""
