// Generated from shoal.model.api.apps.history by `make dashboard`.

export interface JobRuns {
  Job: string;
  Schedule: string;
  IsRemoved: boolean;
  NextRun: string | null;
  NoNextRun: string;
  Runs: JobRunEntry[];
}

export interface JobRunEntry {
  Number: number;
  Trigger: string;
  State: string;
  StartedAt: string;
  EndedAt: string | null;
  Times: number;
  Reason: string;
  IsOtherCommand: boolean;
  Tasks: JobRunTask[];
}

export interface JobRunTask {
  TaskID: string;
  Name: string;
  Node: string;
  State: string;
  StartedAt: string | null;
  EndedAt: string | null;
  ExitCode: number | null;
  Reason: string;
  MissingLog: string;
}
