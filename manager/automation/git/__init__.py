"""Git sources: the leader polls repositories, and deploys their newest commits."""
