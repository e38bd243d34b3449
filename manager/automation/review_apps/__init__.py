"""Review apps: copies of an app for a branch, and their removal."""
