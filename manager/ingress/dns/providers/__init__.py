"""Reads and writes zones at their providers. Only the child process imports this.

The providers' libraries authenticate, list and send. Their planning and applying is avoided: it
deletes records that it is not given, parses and rewrites those of others, and lists the zone
again for each edit.
"""
