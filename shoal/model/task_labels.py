"""The container labels that identify its task and service, as in Swarm."""

SERVICE_ID_LABEL = "com.docker.swarm.service.id"
SERVICE_NAME_LABEL = "com.docker.swarm.service.name"
TASK_NAME_LABEL = "com.docker.swarm.task.name"
"""`SERVICE.SLOT.ID`; a global service's tasks have their node's id as the slot."""
