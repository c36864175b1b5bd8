"""How much of the checks and the redaction the unit tests hold: each small change of the code must fail a test."""
