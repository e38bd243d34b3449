"""The program in the container of a git job (`agent.git`). It is not a user's command."""
