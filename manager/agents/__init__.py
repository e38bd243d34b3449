"""How a manager sends requests to the Engine APIs of agents."""
