"""Small changes of the code that no unit test detects.

The mutation run changes a module in one small place at a time, and runs its unit tests. It prints each change that no
test detects, and a score for each module. The exit status is 1 if a module is below `--at-least` (85 %). `--sample N`
takes N random mutants of each module, the same ones each time. These tests run for a mutant:

- `checks/`: those in `tests/unit/checks` that name a code of the module, then `tests/unit/test_all_checks.py` for these
  codes
- `symphony_doctor/formats/secrets/`: the unit tests of masking and of the search for
  secrets
- `symphony_doctor/sources/bundles/`: the unit tests of bundles

Each mutant runs in a forked process with all imports done. One that crashes the tests, never ends or exhausts its
memory counts as detected. Integration tests do not run, so they may detect a survivor. Other survivors are equivalent
to the original, such as `None` for `False`, or a limit that is larger by one.

Changed: comparisons, `and`, `or`, `not`, conditions, arithmetic, numbers, booleans, texts, `any` and `all`, `min` and
`max`, `break` and `continue`, returned values; calls and `yield` statements are removed.

Not changed, and not counted: docstrings, annotations, imports, messages of exceptions, f-strings, texts with a space
unless they are patterns, the texts of findings and remedies, the code and name of a check, options of `@dataclass`.
"""
