"""Decides which updates get a canary, and what it runs."""
