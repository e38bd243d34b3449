"""The leader's deciders for replicated volumes; `shoal.model.replication` has the rules."""
