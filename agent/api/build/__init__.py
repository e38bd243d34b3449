"""The routes that build images: `/build`, `/grpc` and `/session`."""
