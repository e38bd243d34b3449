"""The verbs that say who did what."""
