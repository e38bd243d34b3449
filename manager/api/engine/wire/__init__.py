"""Converts stored objects into the JSON of the Docker API where the two differ. Pure."""
