// Generated from shoal.model.api.apps.outdated by `make dashboard`.

export interface OutdatedReport {
  Images: ImageStatus[];
  Daily: boolean;
  HasChannel: boolean;
  Warning: string;
}

export interface ImageStatus {
  App: string;
  Service: string;
  Image: string;
  State: "outdated" | "unknown" | "up to date" | "skipped";
  Digest: string;
  RegistryDigest: string;
  TagMoved: boolean;
  NewestInMajor: string;
  NewestInNextMajor: string;
  Newest: string;
  OtherVariant: string;
  Note: string;
  Error: string;
  CheckedAt: string | null;
  TagsListedAt: string | null;
  Rejected: boolean;
}
