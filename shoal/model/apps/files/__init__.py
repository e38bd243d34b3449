"""The files that a project brings: Compose files, bind mounts, secrets and configs. Pure."""
