"""The last step of a deploy: checks the ingress, certificates, and that services respond.

`shoal deploy` runs it over the API. For the dashboard's edits the manager runs it itself.
"""
