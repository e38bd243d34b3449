import { Store, useStore } from "@/store";
import { Icon } from "./Icon";
import { withCode } from "./layout";

interface Toast {
  text: string;
  tone: "good" | "warn" | "bad";
}

const SHOWN_MS = 5000;
const toasts = new Store<Toast[]>([]);
const dismiss = (gone: Toast) => toasts.set(toasts.value.filter((shown) => shown !== gone));

/** Shows the result of an action. A warning or an error stays until it is dismissed. */
export function toast(text: string, tone: Toast["tone"] = "good"): void {
  const added = { text, tone };
  toasts.set([...toasts.value.filter((shown) => shown.text !== text).slice(-2), added]);
  if (tone === "good") setTimeout(() => dismiss(added), SHOWN_MS);
}

export function Toasts() {
  return (
    <div class="toasts" aria-live="polite">
      {useStore(toasts).map((shown) => (
        <div key={shown.text} class={`toast ${shown.tone}`}>
          <Icon name={shown.tone} />
          <span>{withCode(shown.text)}</span>
          <button class="quiet" aria-label="Dismiss" onClick={() => dismiss(shown)}>
            <Icon name="close" />
          </button>
        </div>
      ))}
    </div>
  );
}
