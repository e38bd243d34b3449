"""The leader's control loop and the table of deciders that it runs.

Design: docs/design/control-loop.md.
"""
