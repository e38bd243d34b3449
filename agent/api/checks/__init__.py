"""Routes at which a manager asks what this host has or can do."""
