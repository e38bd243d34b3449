import { useEffect, useState } from "preact/hooks";
import { get } from "@/api/client";
import type { Fetched } from "@/api/useGet";
import type { Entries, Entry } from "@/api/wire/audit";
import { messageOf } from "@/format";

const TYPING_MS = 150;
const REFRESH_MS = 3000;
const OVERLAP_SECONDS = 120; // an entry may be stored a while after its time

export const keyOf = (entry: Entry) => `${entry.Time} ${entry.Kind} ${entry.Action} ${entry.Name}`;

/** Reads a log once, and then only its newest part, since a search reads all of it. */
export function useEntries(route: string, limit: number, follows: boolean): Fetched<Entries> {
  const [answer, setAnswer] = useState<{ data?: Entries; error?: string }>({});
  const [round, setRound] = useState(0);
  useEffect(() => {
    const abort = new AbortController();
    let known: Entry[] = [];
    let readAt = 0;
    const read = async () => {
      const now = Date.now();
      const since = readAt ? `&since=${Math.ceil((now - readAt) / 1000) + OVERLAP_SECONDS}s` : "";
      const found = await get<Entries>(`${route}&limit=${limit}${since}`, abort.signal);
      const merged = new Map([...found.Entries, ...known].map((entry) => [keyOf(entry), entry]));
      known = [...merged.values()].sort((a, b) => Date.parse(b.Time) - Date.parse(a.Time)).slice(0, limit);
      readAt = now;
      setAnswer({ data: { ...found, Entries: known } });
    };
    const step = async () => {
      if (!readAt || !document.hidden)
        await read().catch(
          (error) => abort.signal.aborted || setAnswer((old) => ({ ...old, error: messageOf(error) })),
        );
      if (follows && !abort.signal.aborted) timer = setTimeout(step, REFRESH_MS);
    };
    let timer = setTimeout(step, answer.data ? TYPING_MS : 0);
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [route, limit, round]);
  return { ...answer, reload: () => setRound((last) => last + 1) };
}
