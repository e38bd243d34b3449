"""The built-in commands that dump and load a database, for the official images."""
