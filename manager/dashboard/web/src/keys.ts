// Single-key shortcuts. They are disabled while the user types or a dialog is open.
import { useLayoutEffect, useRef } from "preact/hooks";

export interface Shortcut {
  key: string;
  description: string;
  run: () => void;
}

/** The shortcuts of the mounted components. If two use the same key, the later one wins. */
export const shortcuts: Shortcut[] = [];

const OFF = "shoal.keys-off";

/** Speech input can trigger shortcuts by accident, so users can disable all except `?`. */
export const areKeysOn = () => !localStorage.getItem(OFF);
export const switchKeys = (on: boolean) => localStorage.setItem(OFF, on ? "" : "yes");

addEventListener("keydown", (event) => {
  const typing = event.target instanceof Element && event.target.closest("input, textarea, select");
  const combined = (event.ctrlKey || event.metaKey || event.altKey) && !event.getModifierState("AltGraph");
  if (typing || combined || document.querySelector("dialog[open]")) return;
  const shortcut = shortcuts.findLast(({ key }) => key === event.key);
  if (!shortcut || !(areKeysOn() || event.key === "?")) return;
  event.preventDefault();
  shortcut.run();
});

export function useKey(key: string | undefined, description: string, run: () => void): void {
  const latest = useRef(run);
  latest.current = run;
  useLayoutEffect(() => {
    if (!key) return;
    const shortcut = { key, description, run: () => latest.current() };
    shortcuts.push(shortcut);
    return () => void shortcuts.splice(shortcuts.indexOf(shortcut), 1);
  }, [key, description]);
}
