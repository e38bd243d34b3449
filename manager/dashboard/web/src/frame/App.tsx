import { useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { keepLive, useLive } from "@/api/live";
import { session } from "@/api/session";
import { messageOf } from "@/format";
import { useKey } from "@/keys";
import { place, type ViewProps } from "@/router";
import { useStore } from "@/store";
import { Empty, Notice, Page, Toasts } from "@/ui";
import Login from "@/views/login/Login";
import { VIEWS } from "@/views/table";
import { Sidebar } from "./Sidebar";
import { StaleNotice } from "./StaleNotice";
import "./frame.css";

export function App() {
  const user = useStore(session);
  const { parts } = useStore(place);
  return user && parts[0] !== "login" ? <Frame key={user.token} parts={parts} /> : <Login />;
}

function Frame({ parts }: ViewProps) {
  const main = useRef<HTMLElement>(null);
  const subject = parts.slice(0, 2).join("/");
  useLayoutEffect(() => {
    const abort = new AbortController();
    keepLive(abort.signal);
    return () => abort.abort();
  }, []);
  // As after loading a page, a screen reader and the Tab key begin at the new view.
  useLayoutEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [subject]);
  useKey("j", "Next row", () => focusRow(1));
  useKey("k", "Previous row", () => focusRow(-1));
  return (
    <div class="frame">
      <Sidebar current={parts[0] ?? ""} />
      <main ref={main} tabIndex={-1}>
        <StaleNotice />
        <CurrentView key={subject} parts={parts} />
      </main>
      <Toasts />
    </div>
  );
}

function CurrentView({ parts: [name = "", ...parts] }: ViewProps) {
  const [error, retry] = useErrorBoundary(reportError);
  const { cluster, broken } = useLive();
  const view = VIEWS.find((each) => each.name === name);
  if (error)
    return (
      <Notice tone="bad">
        This view has failed: {messageOf(error)} <button onClick={retry}>Try again</button>
      </Notice>
    );
  if (!view)
    return (
      <Page title="No such page">
        <Empty>
          This address leads nowhere. <a href="#/">Go to the overview</a>
        </Empty>
      </Page>
    );
  if (!cluster) return broken ? null : <div class="empty loading">Loading…</div>;
  return <view.component parts={parts} />;
}

function focusRow(step: number): void {
  const target = "a, button";
  const rows = [...document.querySelectorAll(`main :is(tbody tr, article):has(${target})`)];
  const index = rows.findIndex((row) => row.contains(document.activeElement));
  rows[Math.max(0, index + step)]?.querySelector<HTMLElement>(target)?.focus();
}
