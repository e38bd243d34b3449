"""Measure what a small server pays every day, beside Docker Engine or an earlier Shoal.

Parts that Docker has no counterpart for ignore `--swarm`.
"""
