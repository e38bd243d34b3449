// The cluster state, streamed from the manager. The last known state is kept while disconnected.
import { sleep } from "@/api/client";
import { isLimited } from "@/api/session";
import { follow } from "@/api/socket";
import type {
  ClusterRow,
  GitApps,
  NodeRow,
  Problem,
  Revisions,
  ServiceRow,
  StateChange,
  TaskRow,
} from "@/api/wire/api.live_state";
import { compareNames, messageOf } from "@/format";
import { Store, useStore } from "@/store";

/** A list keeps its identity until one of its rows changes. Nodes and services are sorted by name. */
export interface Live {
  /** Undefined until the first line arrives. */
  cluster?: ClusterRow;
  revisions?: Revisions;
  problems: Problem[];
  git: GitApps;
  nodes: NodeRow[];
  services: ServiceRow[];
  tasks: TaskRow[];
  /** Whether all tasks have been received. */
  complete: boolean;
  broken?: { since: number; reason: string };
}

const EMPTY: Live = {
  problems: [],
  git: { Sources: [], Reviews: {} },
  nodes: [],
  services: [],
  tasks: [],
  complete: false,
};
const SILENCE_MS = 12_000; // the manager sends a line every 5 s
const RETRY_MS = [200, 500, 1000];
const LONGEST_RETRY_MS = 2000;

const live = new Store(EMPTY);
export const useLive = () => useStore(live);

function merge<T extends { ID: string }>(
  rows: T[],
  changed: T[] | undefined,
  removed: Set<string>,
  order?: (a: T, b: T) => number,
): T[] {
  if (!changed && !rows.some(({ ID }) => removed.has(ID))) return rows;
  const byID = new Map([...rows, ...(changed ?? [])].map((row) => [row.ID, row]));
  const kept = [...byID.values()].filter(({ ID }) => !removed.has(ID));
  return order ? kept.sort(order) : kept;
}

function apply(before: Live, change: StateChange): Live {
  const removed = new Set(change.Removed);
  const byName = (a: { Name: string }, b: { Name: string }) => compareNames(a.Name, b.Name);
  return {
    cluster: change.Cluster ?? before.cluster,
    revisions: change.Revisions ?? before.revisions,
    problems: change.Problems ?? before.problems,
    git: change.Git ?? before.git,
    nodes: merge(before.nodes, change.Nodes, removed, byName),
    services: merge(before.services, change.Services, removed, byName),
    tasks: merge(before.tasks, change.Tasks, removed),
    complete: change.Complete ?? before.complete,
  };
}

/** Reads one stream until it ends, and returns the reason, or "" if it is only outdated. */
async function followOnce(signal: AbortSignal, onLine: () => void): Promise<string> {
  const silence = new AbortController();
  const watch = () => setTimeout(() => silence.abort(), SILENCE_MS);
  let watchdog = watch();
  let state = EMPTY;
  let isOutdated = false;
  const take = (change: StateChange) => {
    clearTimeout(watchdog);
    watchdog = watch();
    onLine();
    if (!Object.keys(change).length) return;
    // A limited user's stream has the services of only those review apps that existed when it began.
    isOutdated ||= isLimited() && Boolean(change.Git) && !change.Reset;
    if (isOutdated) return silence.abort();
    state = apply(change.Reset ? EMPTY : state, change);
    // After a reconnect, wait for all tasks: a partial list would close the shell of a missing task.
    if (state.complete || !live.value.complete) live.set(state);
  };
  try {
    await follow("/shoal/v1/state", take, AbortSignal.any([signal, silence.signal]));
    return isOutdated ? "" : `The manager at ${location.host} is not responding.`;
  } catch (error) {
    return messageOf(error);
  } finally {
    clearTimeout(watchdog);
  }
}

/** Keeps the state up to date until the signal aborts, then clears it. */
export async function keepLive(signal: AbortSignal): Promise<void> {
  signal.addEventListener("abort", () => live.set(EMPTY));
  let since = Date.now();
  let failures = 0;
  while (!signal.aborted) {
    const reason = await followOnce(signal, () => {
      since = Date.now();
      failures = 0;
    });
    if (signal.aborted) return;
    if (!reason) continue;
    live.set({ ...live.value, broken: { since, reason } });
    await sleep(RETRY_MS[failures++] ?? LONGEST_RETRY_MS);
  }
}
