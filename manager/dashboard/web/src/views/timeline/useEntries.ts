import { useState } from "preact/hooks";
import { get, sleep } from "@/api/client";
import { useLive } from "@/api/live";
import { type Fetched, useReading } from "@/api/useGet";
import type { Entries, Entry } from "@/api/wire/access.audit";
import type { Revisions } from "@/api/wire/api.live_state";
import { messageOf } from "@/format";

const TYPING_MS = 150;
const OVERLAP_SECONDS = 120; // an entry can be stored some time after its timestamp

export const keyOf = (entry: Entry) => `${entry.Time} ${entry.Kind} ${entry.Action} ${entry.Name}`;

/** Fetches a log once and then only its new entries, because a search scans the whole log. */
export function useEntries(route: string, limit: number, revision: keyof Revisions): Fetched<Entries> {
  const [answer, setAnswer] = useState<{ data?: Entries; error?: string }>({});
  const { revisions, cluster, nodes } = useLive();
  const reload = useReading(
    `${route} ${limit}`,
    [revisions?.[revision], cluster?.Quorum, ...nodes.map(({ State }) => State)].join(),
    () => {
      let known: Entry[] = [];
      let readAt = 0;
      const read = async (signal: AbortSignal) => {
        if (!readAt && answer.data) await sleep(TYPING_MS);
        const now = Date.now();
        const since = readAt ? `&since=${Math.ceil((now - readAt) / 1000) + OVERLAP_SECONDS}s` : "";
        const found = await get<Entries>(`${route}&limit=${limit}${since}`, signal);
        const merged = new Map([...found.Entries, ...known].map((entry) => [keyOf(entry), entry]));
        known = [...merged.values()].sort((a, b) => Date.parse(b.Time) - Date.parse(a.Time)).slice(0, limit);
        if (!found.Warnings?.length) readAt = now; // an unreachable node may add older entries later
        setAnswer({ data: { ...found, Entries: known } });
      };
      return (signal) =>
        read(signal).catch((error) => {
          if (!signal.aborted) setAnswer((old) => ({ ...old, error: messageOf(error) }));
        });
    },
  );
  return { ...answer, reload };
}
