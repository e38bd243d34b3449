"""Finds what is broken or at risk, why, and what helps. Pure; see docs/design/problems.md."""
