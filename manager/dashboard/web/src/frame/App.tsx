import { useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { keepLive, useLive } from "@/api/live";
import { session } from "@/api/session";
import { messageOf } from "@/format";
import { useKey } from "@/keys";
import { place, type ViewProps } from "@/router";
import { useStore } from "@/store";
import { Empty, Notice, Page, Questions, Toasts } from "@/ui";
import Login from "@/views/login/Login";
import { mayOpen, VIEWS } from "@/views/table";
import { Sidebar } from "./Sidebar";
import { StaleNotice } from "./StaleNotice";
import "./frame.css";

/** The menu entries of views that have none of their own. */
const PARENTS = new Map<string | undefined, string>([
  ["tasks", "services"],
  ["new", "stacks"],
]);
const ROWS = "tbody tr[aria-rowindex], article, .timeline li, .log-line";

export function App() {
  const user = useStore(session);
  const { parts } = useStore(place);
  if (!user || parts[0] === "login") return <Login />;
  return (
    <>
      <Frame key={user.token} parts={parts} />
      <Toasts />
    </>
  );
}

function Frame({ parts }: ViewProps) {
  const main = useRef<HTMLElement>(null);
  const subject = parts.slice(0, 2).join("/");
  useLayoutEffect(() => {
    const abort = new AbortController();
    keepLive(abort.signal);
    return () => abort.abort();
  }, []);
  // Move the focus to the new view, as a page load would, for screen readers and the Tab key.
  useLayoutEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [subject]);
  useKey("j", "Next row", () => focusRow(1));
  useKey("k", "Previous row", () => focusRow(-1));
  return (
    <div class="frame">
      <button class="skip" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <Sidebar current={PARENTS.get(parts[0]) ?? parts[0] ?? ""} />
      <main ref={main} tabIndex={-1}>
        <StaleNotice />
        <CurrentView key={subject} parts={parts} />
      </main>
      <Questions />
    </div>
  );
}

function CurrentView({ parts: [name = "", ...parts] }: ViewProps) {
  const [error, retry] = useErrorBoundary((failure) => reportError(failure));
  const { cluster, broken } = useLive();
  const view = VIEWS.find((candidate) => candidate.name === name);
  if (error)
    return (
      <Notice tone="bad">
        This page could not be displayed: {messageOf(error)} <button onClick={retry}>Try again</button>
      </Notice>
    );
  if (!view)
    return (
      <Page title="Page not found">
        <Empty>
          There is no page at this URL. <a href="#/">Go to the overview</a>
        </Empty>
      </Page>
    );
  if (!mayOpen(view))
    return (
      <Page title={view.title}>
        <Empty>
          Your account may not open this page. <a href="#/">Go to the overview</a>
        </Empty>
      </Page>
    );
  if (!cluster) return broken ? null : <div class="empty loading">Loading…</div>;
  return <view.component parts={parts} />;
}

/** Focuses the next or previous row. If no row has the focus, starts at the first or last visible one. */
function focusRow(step: number): void {
  const rows = [...document.querySelectorAll<HTMLElement>(`main :is(${ROWS})`)];
  const index = rows.findIndex((row) => row.contains(document.activeElement));
  const inOrder = step > 0 ? rows : rows.toReversed();
  const row = index < 0 ? (inOrder.find(isOnScreen) ?? rows[0]) : rows[index + step];
  if (!row) return;
  const target = [...row.querySelectorAll<HTMLElement>("a, button")].find((control) => control.offsetParent);
  if (!target) row.tabIndex = -1;
  (target ?? row).focus();
}

function isOnScreen(row: HTMLElement): boolean {
  const { x, y, width, height } = row.getBoundingClientRect();
  return row.contains(document.elementFromPoint(x + width / 2, y + height / 2));
}
