"""`--help` and the errors of a wrong command line. Imports little, so that help is fast."""
