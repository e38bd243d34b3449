// Lets a form send only what the user has changed, and so keep what others change meanwhile.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { textOf } from "./dialogs";

const NAME = "Opened";

/** Renders fields for `value` as it was when the form opened. `openedWith` returns that. */
export function Editing<T>(props: { value: T; children: (opened: T) => ComponentChildren }) {
  const [opened] = useState(props.value);
  return (
    <>
      {props.children(opened)}
      <input type="hidden" name={NAME} value={JSON.stringify(opened)} />
    </>
  );
}

export const openedWith = <T,>(fields: FormData): T => JSON.parse(String(fields.get(NAME)));

/** The texts of those named fields that differ from the same keys of `shown`. */
export function changedTexts<K extends string>(
  fields: FormData,
  shown: { [key in NoInfer<K>]?: string | number | null },
  names: readonly K[],
): { [key in K]?: string } {
  const changed = names.filter((name) => textOf(fields, name) !== String(shown[name] ?? "").trim());
  return Object.fromEntries(changed.map((name) => [name, textOf(fields, name)])) as { [key in K]?: string };
}
