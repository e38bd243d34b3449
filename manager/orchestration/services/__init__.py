"""The orchestrators: how many tasks a service of each mode has, and when it ends. Pure."""
