"""What a new cluster still needs before it is ready for production.

GET /shoal/v1/checklist    a list of ChecklistStep, finished steps included
"""

from shoal.model.formats.json_names import FullJSON


class ChecklistStep(FullJSON, frozen=True, kw_only=True):
    """One step of the checklist.

    Attributes:
        id: `managers`, `backup` or `alerts`.
        reason: what is at risk until the step is done.
        command: a command that does it; words in capitals are placeholders.
        link: the dashboard view in which it is done.
    """

    id: str
    title: str
    reason: str
    done: bool
    command: str
    link: str
