// Generated from shoal.model.access.audit by `make dashboard`.

export interface Entries {
  Entries: Entry[];
  Warnings?: string[];
}

export interface Entry {
  Time: string;
  Caller: Caller;
  Kind: string;
  Action: string;
  Name?: string;
  Detail?: string;
  Host?: string;
  Error?: string;
}

export interface Caller {
  Kind: "user" | "container" | "person" | "shoal";
  Name: string;
  Via?: string;
  Origin?: string;
  Role?: string;
}
