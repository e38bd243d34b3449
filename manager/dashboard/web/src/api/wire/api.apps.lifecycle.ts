// Generated from shoal.model.api.apps.lifecycle by `make dashboard`.

export interface RunEvent {
  ID: string;
  Name: string;
  TaskID: string;
  Node: string;
  ContainerID: string;
  Message: string;
  HasStarted: boolean;
  ExitCode: number | null;
  Error: string;
}

export interface RunRequest {
  Service: string;
  Command: string[];
  Entrypoint: string[];
  Env: string[];
  User: string;
  Workdir: string;
  TTY: boolean;
  NoVolumes: boolean;
  Detach: boolean;
  OutlivesClient: boolean;
}
