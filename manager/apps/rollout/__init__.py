"""Writes and watches an app's services, and stores the verdict."""
