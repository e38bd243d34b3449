import { useEffect, useState } from "preact/hooks";
import { get } from "@/api/client";
import { messageOf } from "@/format";

export interface Fetched<T> {
  data?: T;
  error?: string;
  reload: () => void;
}

/** Reads a route, and again whenever `revision` changes; the old answer stays until then. */
export function useGet<T>(route: string | null, revision?: unknown): Fetched<T> {
  const [answer, setAnswer] = useState<{ route?: string; data?: T; error?: string }>({});
  const [round, setRound] = useState(0);
  useEffect(() => {
    if (route === null) return;
    const abort = new AbortController();
    get<T>(route, abort.signal).then(
      (data) => setAnswer({ route, data }),
      (error) => {
        if (abort.signal.aborted) return;
        setAnswer((old) => ({ ...(old.route === route && old), route, error: messageOf(error) }));
      },
    );
    return () => abort.abort();
  }, [route, revision, round]);
  return { ...(answer.route === route && answer), reload: () => setRound((last) => last + 1) };
}
