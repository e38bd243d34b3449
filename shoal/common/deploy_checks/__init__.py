"""The last step of a deploy: the ingress is on, has certificates, and the services answer.

`shoal deploy` runs it over the API. For the dashboard's edits the manager runs it itself.
"""
