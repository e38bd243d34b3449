"""Completes and checks a service's spec before it is stored. Pure."""
