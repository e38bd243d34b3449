// Generated from shoal.model.api.charts by `make dashboard`.

export interface Charts {
  Start: number;
  Step: number;
  Series: Record<string, (number | null)[]>;
  Warnings: string[];
}
