// Generated from shoal.model.backups.take_over by `make dashboard`.

export interface TakeOverStatus {
  IsPending: boolean;
  BackupTakenAt: string | null;
  Paused: string[];
  Warnings: string[];
  Confirmations: string[];
}
