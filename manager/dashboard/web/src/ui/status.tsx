// Status indicators. Each has text, so that none relies on colour alone.
import type { ComponentChildren } from "preact";
import { duration } from "@/format";
import { Store, useStore } from "@/store";

export type Tone = "good" | "warn" | "bad" | "busy" | "plain";

export function Badge({ tone = "plain", children }: { tone?: Tone; children: ComponentChildren }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

/** A usage bar; `text` replaces the percentage. */
export function Meter({
  label,
  value,
  max,
  text,
}: {
  label: string;
  value: number;
  max: number;
  text?: string;
}) {
  const percent = max > 0 ? Math.min(100, Math.round((100 * value) / max)) : 0;
  const tone = percent >= 90 ? "bad" : percent >= 75 ? "warn" : "busy";
  return (
    <div class="meter" role="meter" aria-label={label} aria-valuenow={percent} aria-valuetext={text}>
      <span class="muted">{label}</span>
      <span>{text ?? `${percent} %`}</span>
      <div class="bar">
        <i class={tone} style={{ width: `${percent}%` }} />
      </div>
    </div>
  );
}

const ticks = new Store(0);
setInterval(() => document.hidden || ticks.set(ticks.value + 1), 1000);

/** Returns the current time in milliseconds, and re-renders the component every second. */
export function useNow(): number {
  useStore(ticks);
  return Date.now();
}

/** "3 min ago" or "in 3 min", for an RFC 3339 time or milliseconds. */
export function Ago({ time }: { time: string | number | null | undefined }) {
  const date = new Date(time ?? NaN);
  const seconds = (useNow() - date.getTime()) / 1000;
  if (!(date.getTime() > 0)) return null;
  const words = seconds > 0 ? `${duration(seconds)} ago` : `in ${duration(-seconds)}`;
  return (
    <time dateTime={date.toISOString()} title={date.toString()}>
      {Math.abs(seconds) < 2 ? "just now" : words}
    </time>
  );
}
