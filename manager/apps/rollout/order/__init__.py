"""Carries out the order that the plan has decided: what waits, stays, goes and returns."""
