"""Seeds volumes with a project's files, never overwriting what an app wrote."""
