"""A host's settings, and the files and messages of its supervisor."""
