"""What an agent answers when a manager asks what its host has or can do."""
