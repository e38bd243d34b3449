"""Specs: users' desired state, as both REST body and stored JSON, with Docker's field names."""
