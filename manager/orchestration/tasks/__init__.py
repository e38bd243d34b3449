"""A service's tasks and slots: how deciders read them, and create and stop tasks. Pure."""
