"""The cluster's routes of the Docker Engine API."""
