"""Stored rollouts: the leader carries them out, and requests follow them."""
