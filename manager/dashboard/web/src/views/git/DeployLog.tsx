// The output of a branch's newest deploy, live while it runs.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, path, sleep } from "@/api/client";
import { follow } from "@/api/socket";
import type { BranchStatus, LogEvent } from "@/api/wire/api.apps.git_sources";
import { messageOf } from "@/format";
import { isUnderWay, sourceRoute } from "./source";

const RETRY_MS = 2000;
const NEAR_END_PIXELS = 30;

/** `app` is the one that has the source. */
export function DeployLog({ app, status }: { app: string; status: BranchStatus }) {
  const [lines, setLines] = useState<string[]>();
  const [error, setError] = useState("");
  const box = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useEffect(() => {
    const abort = new AbortController();
    const route = sourceRoute(app) + path`/log?follow=1&branch=${status.Branch}`;
    /** Returns whether the log is complete. A new leader sends it again from the start. */
    const read = async () => {
      let all: string[] = [];
      let hasEnded = false;
      const take = ({ Lines, Restarts, Status }: LogEvent) => {
        all = Restarts ? Lines : all.concat(Lines);
        hasEnded = Status !== null;
        setLines(all);
        setError("");
      };
      try {
        await follow(route, take, abort.signal);
      } catch (failure) {
        setError(messageOf(failure));
        return failure instanceof ApiError && failure.status >= 400 && failure.status < 500;
      }
      return hasEnded;
    };
    const keepReading = async () => {
      while (!abort.signal.aborted && !(await read())) await sleep(RETRY_MS);
    };
    keepReading();
    return () => abort.abort();
  }, [app, status.Branch, status.Attempt, isUnderWay(status)]);
  useLayoutEffect(
    () => void (isAtEnd.current && box.current?.scrollTo(0, box.current.scrollHeight)),
    [lines],
  );
  const noteScroll = ({ scrollHeight, scrollTop, clientHeight }: HTMLElement) =>
    (isAtEnd.current = scrollHeight - scrollTop - clientHeight < NEAR_END_PIXELS);
  const empty = !lines || isUnderWay(status) ? "Waiting for output…" : "No output is kept of this deploy.";
  return (
    <>
      <pre
        ref={box}
        class="deploy-log"
        role="log"
        aria-label="Deploy log"
        aria-live="off"
        tabIndex={0}
        onScroll={(event) => noteScroll(event.currentTarget)}
      >
        {lines?.join("\n") || <span class="muted">{empty}</span>}
      </pre>
      {error && <p class="bad toned">{error}</p>}
    </>
  );
}
