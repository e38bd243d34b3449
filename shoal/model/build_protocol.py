"""Names in BuildKit's protocol that `shoal deploy` and the builder both use."""

CAPABILITY = "security.capability"
"""The extended attribute that has a program's file capabilities."""

CHANGE_ID = "shoal.change-id"
"""Sent like an extended attribute: it differs after any change of a file, whatever its time."""

BUILD_GROUP = "shoal.build-group"
"""A frontend attribute: builds with the same value renew a common step only once.

A builder that accepts it has a worker label of the same name.
"""
