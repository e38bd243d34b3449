"""`shoal promote` and `shoal abort`, which end a canary release."""
