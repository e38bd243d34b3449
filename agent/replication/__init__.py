"""Replicated volumes on a node: the data path, and the steps that follow a volume's record."""
