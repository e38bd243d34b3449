// A plain text area over a highlighted copy of its text, so undo and screen readers work natively.
import { useLayoutEffect, useRef } from "preact/hooks";
import { useKey } from "@/keys";
import "./spec.css";

interface Props {
  label: string;
  text: string;
  placeholder?: string;
  /** The service to scroll to. */
  startAt?: string;
  onEdit: (text: string) => void;
  onSubmit: () => void;
}

export function CodeEditor({ label, text, placeholder, startAt, onEdit, onSubmit }: Props) {
  const area = useRef<HTMLTextAreaElement>(null);
  useKey("e", "Edit", () => area.current?.focus());
  const frame = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const lines = text.split("\n");
    const indent = /^services:.*\n(?:\s*#.*\n|\n)*( +)/m.exec(text)?.[1];
    const at = lines.findIndex((line) => line.startsWith(`${indent}${startAt}:`));
    const line = frame.current?.querySelectorAll<HTMLElement>(".lines > div")[at - 3];
    frame.current?.scrollTo(0, line?.offsetTop ?? 0);
    const caret = lines.slice(0, at + 1).join("\n").length;
    area.current?.setSelectionRange(caret, caret);
  }, []);
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === "Escape") area.current?.blur();
    if (event.key !== "Enter" || event.isComposing || !area.current) return;
    event.preventDefault();
    if (event.ctrlKey || event.metaKey) onSubmit();
    else breakLine(area.current);
  };
  return (
    <div ref={frame} class="editor mono">
      <div>
        <div class="lines" aria-hidden="true">
          {text.split("\n").map(coloured)}
        </div>
        <textarea
          ref={area}
          aria-label={label}
          value={text}
          placeholder={placeholder}
          spellcheck={false}
          autocapitalize="off"
          onKeyDown={onKeyDown}
          onInput={(event) => onEdit(event.currentTarget.value)}
        />
      </div>
    </div>
  );
}

function coloured(line: string) {
  if (line.trimStart().startsWith("#")) return <div class="muted">{line}</div>;
  const key = /^[ -]*\w[\w./-]*:(?= |$)/.exec(line)?.[0] ?? "";
  return (
    <div>
      <span class="toned busy">{key}</span>
      {line.slice(key.length)}
    </div>
  );
}

function breakLine({ value, selectionStart }: HTMLTextAreaElement): void {
  const line = value.slice(0, selectionStart).split("\n").at(-1) ?? "";
  const indent = line.length - line.trimStart().length + (line.endsWith(":") ? 2 : 0);
  // execCommand is deprecated, but the only way to insert text that the browser can undo.
  document.execCommand("insertText", false, `\n${" ".repeat(indent)}`);
}
