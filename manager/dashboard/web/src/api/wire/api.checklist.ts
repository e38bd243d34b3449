// Generated from shoal.model.api.checklist by `make dashboard`.

export interface ChecklistStep {
  ID: string;
  Title: string;
  Reason: string;
  Done: boolean;
  Command: string;
  Link: string;
}
