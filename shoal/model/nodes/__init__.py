"""What is stored and reported about nodes and their machines."""
