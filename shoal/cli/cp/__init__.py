"""`shoal cp`: copies files to and from tasks, through the routes of `docker cp`."""
