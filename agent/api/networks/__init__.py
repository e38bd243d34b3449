"""The routes of networks, both this node's and the cluster's."""
