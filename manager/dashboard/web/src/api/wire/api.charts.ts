// Generated from shoal.model.api.charts by `make dashboard`.

export interface Charts {
  Start: number;
  Step: number;
  Series: Record<string, (number | null)[]>;
  Warnings: string[];
  Deploys: DeployMark[];
}

export interface DeployMark {
  Time: number;
  App: string;
  Version: number;
}
