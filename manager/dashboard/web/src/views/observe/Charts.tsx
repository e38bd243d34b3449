// What a service, a stack, a host or the cluster has used in the last day.
import { useMemo } from "preact/hooks";
import { useGet } from "@/api/useGet";
import type { Charts as Figures } from "@/api/wire/charts";
import { useQuery } from "@/router";
import { Loaded, Notice, useNow } from "@/ui";
import { Plot } from "./Plot";
import { Choice, type Option, queryOf, type Scope, ScopeChoice, useScope } from "./scope";

const RANGES: Option[] = [
  ["15", "Last 15 minutes"],
  ["", "Last hour"],
  ["360", "Last 6 hours"],
  ["1440", "Last day"],
];
const REFRESH_MS = 60_000;
// Rates of a minute's first seconds say little.
const INTO_MINUTE_MS = 30_000;

export default function Charts(page: Scope) {
  const [minutes] = useQuery("minutes", "60");
  const round = Math.floor((useNow() - INTO_MINUTE_MS) / REFRESH_MS);
  const figures = useGet<Figures>(`/shoal/v1/charts?${queryOf({ ...useScope(page), minutes })}`, round);
  return (
    <div class="column">
      <div class="row">
        <Choice name="minutes" label="Time" options={RANGES} />
        <ScopeChoice page={page} />
      </div>
      <Loaded from={figures}>{(data) => <Plots {...data} />}</Loaded>
    </div>
  );
}

function Plots({ Start, Step, Series, Warnings }: Figures) {
  const { cpu = [], memory, received, sent, requests, errors, restarts } = Series;
  const times = useMemo(() => cpu.map((_, index) => Start + index * Step), [Series]);
  return (
    <>
      {Warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {warning}
        </Notice>
      ))}
      <div class="grid">
        <Plot title="CPU" unit="cores" times={times} lines={[["Of one core", "busy", cpu]]} />
        <Plot title="Memory" unit="bytes" times={times} lines={[["Used", "busy", memory]]} />
        <Plot
          title="Network"
          unit="traffic"
          times={times}
          lines={[
            ["In", "busy", received],
            ["Out", "warn", sent],
          ]}
        />
        <Plot
          title="Ingress"
          unit="rate"
          times={times}
          lines={[
            ["Requests", "busy", requests],
            ["5xx", "bad", errors],
          ]}
        />
      </div>
      <Plot title="Restarts" unit="events" times={times} lines={[["Tasks", "bad", restarts]]} />
    </>
  );
}
