// Generated from shoal.model.api.backup_files by `make dashboard`.

export interface BackupListing {
  Origin: BackupOrigin;
  Path: string;
  Files: BackupFile[];
  Total: number;
}

export interface BackupOrigin {
  Backup: string;
  Volume: string;
  Node: string;
  Snapshot: string;
  TakenAt: string;
  Method: string;
  Doubt: string;
  OtherCopies: string[];
}

export interface BackupFile {
  Name: string;
  Kind: "directory" | "file" | "other" | "symlink";
  Size: number;
  Mode: number;
  ModifiedAt: string | null;
}
