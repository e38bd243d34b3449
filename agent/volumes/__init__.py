"""This node's volumes: the `local` driver, archives, and seeding from a project."""
