"""The routes of the dashboard's editor: Compose files and single changes of a service."""
