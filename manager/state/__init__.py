"""The cluster's state as deciders read it, and the pure rules that several parts share."""
