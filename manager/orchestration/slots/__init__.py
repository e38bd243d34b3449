"""The state machine of a slot: which task holds it, and which one stops when."""
