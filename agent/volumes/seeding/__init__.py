"""Seeds volumes with files of a project's folder, and never overwrites what an app wrote."""
