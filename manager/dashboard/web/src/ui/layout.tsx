// The parts that give each view the same shape.
import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import type { Fetched } from "@/api/useGet";
import { useKey } from "@/keys";
import { navigate } from "@/router";
import type { Tone } from "./status";

interface PageProps {
  title: string;
  /** The pages above this one, as label and address. */
  parents?: [string, string][];
  status?: ComponentChildren;
  subtitle?: ComponentChildren;
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

export function Page({ title, parents, status, subtitle, actions, children }: PageProps) {
  useEffect(() => void (document.title = `${title} · Shoal`), [title]);
  return (
    <>
      <header class="page-head">
        <div>
          {parents && (
            <nav class="parents" aria-label="Breadcrumb">
              {parents.map(([label, address]) => (
                <a href={address}>{label}</a>
              ))}
            </nav>
          )}
          <div class="row">
            <h1>{title}</h1>
            {status}
          </div>
          {subtitle && <p class="muted">{subtitle}</p>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </header>
      {children}
    </>
  );
}

export function Card({
  title,
  actions,
  children,
}: {
  title?: string;
  actions?: ComponentChildren;
  children: ComponentChildren;
}) {
  return (
    <section class="card" aria-label={title}>
      {(title || actions) && (
        <header>
          {title && <h2>{title}</h2>}
          <div class="row">{actions}</div>
        </header>
      )}
      {children}
    </section>
  );
}

/** Links to `base/ID` for each `ID: label` of `tabs`; the ID "" is `base` itself. */
export function Tabs({
  base,
  tabs,
  current,
}: {
  base: string;
  tabs: Record<string, string>;
  current: string;
}) {
  return (
    <nav class="tabs" aria-label="Sections">
      {Object.entries(tabs).map(([id, label], index) => (
        <Tab
          key={id}
          address={id ? `${base}/${id}` : base}
          label={label}
          shortcut={`${index + 1}`}
          open={id === current}
        />
      ))}
    </nav>
  );
}

function Tab({
  address,
  label,
  shortcut,
  open,
}: {
  address: string;
  label: string;
  shortcut: string;
  open: boolean;
}) {
  useKey(shortcut, label, () => navigate(address));
  return (
    <a href={address} aria-current={open ? "page" : undefined} aria-keyshortcuts={shortcut}>
      {label}
    </a>
  );
}

/** Names with their values; those without a value are left out. */
export function Facts({ facts }: { facts: Record<string, ComponentChildren> }) {
  return (
    <dl class="facts">
      {Object.entries(facts)
        .filter(([, value]) => value || value === 0)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

export function Notice({ tone = "plain", children }: { tone?: Tone; children: ComponentChildren }) {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      {children}
    </div>
  );
}

export function Empty({ children }: { children: ComponentChildren }) {
  return <div class="empty">{children}</div>;
}

/** Draws what `useGet` has read, or why it could not. */
export function Loaded<T>({
  from,
  children,
}: {
  from: Fetched<T>;
  children: (data: T) => ComponentChildren;
}) {
  return (
    <>
      {from.error && (
        <Notice tone="bad">
          {from.error} <button onClick={from.reload}>Try again</button>
        </Notice>
      )}
      {from.data !== undefined
        ? children(from.data)
        : !from.error && <div class="empty loading">Loading…</div>}
    </>
  );
}
