"""Updates the images of services that have the label `shoal.update.schedule`."""
