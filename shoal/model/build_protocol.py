"""Constants of BuildKit's protocol, shared by `shoal deploy` and the builder."""

CAPABILITY = "security.capability"
"""The extended attribute that has a program's file capabilities."""

CHANGE_ID = "shoal.change-id"
"""A pseudo extended attribute that changes whenever the file does, whatever its mtime."""

BUILD_GROUP = "shoal.build-group"
"""A frontend attribute: builds with the same value rebuild a shared step only once.

A builder that accepts it has a worker label of the same name.
"""

DIFF_COPY_BATCHES = "/moby.filesync.v1.FileSync/DiffCopyBatches"
"""A session method of `shoal deploy`: BuildKit's `DiffCopy` with many packets per message.

gRPC for Python takes about as long for a message as for reading ten small files.
"""
