import { useState } from "preact/hooks";
import { path } from "@/api/client";
import type { Entry } from "@/api/wire/access.audit";
import { Card, Empty, Loaded, Notice } from "@/ui";
import { EntryRow } from "./EntryRow";
import "./timeline.css";
import { keyOf, useEntries } from "./useEntries";

interface TimelineProps {
  service?: string;
  app?: string;
  kinds?: string;
  search?: string;
  log?: "timeline" | "audit";
}

const MAX_ENTRIES = 10_000;

/** The activity or audit log, grouped by day, newest first. */
export default function Timeline({ service, app, kinds = "", search = "", log = "timeline" }: TimelineProps) {
  const [limit, setLimit] = useState(300);
  const owner = service ?? app;
  const found = useEntries(
    path`/shoal/v1/${log}?kind=${kinds}&search=${owner ?? search}`,
    limit,
    log === "audit" ? "Audit" : "Timeline",
  );
  const belongs = ({ Name = "" }: Entry) =>
    !owner || Name === owner || Name.startsWith(owner + (service ? "." : "_"));
  return (
    <Loaded from={found}>
      {({ Entries, Warnings }) => (
        <>
          {Warnings?.map((warning) => (
            <Notice tone="warn">Incomplete: {warning}.</Notice>
          ))}
          {!Entries.some(belongs) && <Empty>No matching entries.</Empty>}
          {byDay(Entries.filter(belongs)).map(([day, entries]) => (
            <Card key={day} title={day}>
              <ol class="timeline">
                {folded(entries).map(({ entry, earlier }) => (
                  <EntryRow key={keyOf(entry)} entry={entry} earlier={earlier} />
                ))}
              </ol>
            </Card>
          ))}
          {Entries.length >= limit && limit < MAX_ENTRIES && (
            <button type="button" onClick={() => setLimit(Math.min(2 * limit, MAX_ENTRIES))}>
              Show older
            </button>
          )}
        </>
      )}
    </Loaded>
  );
}

/** Collapses a service's repeated crashes into one row, so that a crash loop does not bury other events. */
function folded(entries: Entry[]): { entry: Entry; earlier: Entry[] }[] {
  const rows: { entry: Entry; earlier: Entry[] }[] = [];
  const crashes = new Map<string, Entry[]>();
  for (const entry of entries) {
    const key = `${entry.Kind} ${entry.Name?.split(".")[0]} ${entry.Detail}`;
    if (entry.Kind !== "task") crashes.clear();
    const earlier = crashes.get(key) ?? [];
    if (crashes.has(key)) earlier.push(entry);
    else rows.push({ entry, earlier });
    crashes.set(key, earlier);
  }
  return rows;
}

const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "full" });

function byDay(entries: Entry[]): [string, Entry[]][] {
  const days: Record<string, Entry[]> = {};
  for (const entry of entries) (days[DAY.format(new Date(entry.Time))] ??= []).push(entry);
  return Object.entries(days);
}
