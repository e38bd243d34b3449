import { useRef } from "preact/hooks";
import { matches } from "@/format";
import { useKey } from "@/keys";
import { useQuery } from "@/router";
import { Icon } from "./Icon";

/** The view's search field. `/` focuses it, and its text is stored in the URL as `q`. */
export function Search({ label }: { label: string }) {
  const [text, setText] = useQuery("q");
  const input = useRef<HTMLInputElement>(null);
  useKey("/", label, () => input.current?.focus());
  return (
    <label class="search">
      <Icon name="search" />
      <input
        ref={input}
        type="search"
        aria-label={label}
        aria-keyshortcuts="/"
        placeholder={label}
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
        onKeyDown={(event) => ["Escape", "Enter"].includes(event.key) && event.currentTarget.blur()}
      />
      <kbd aria-hidden="true">/</kbd>
    </label>
  );
}

/** Filters rows by the text of the view's `Search`. */
export function useSearch<T>(rows: T[], textOf: (row: T) => string): T[] {
  const [search] = useQuery("q");
  return search ? rows.filter((row) => matches(textOf(row), search)) : rows;
}
