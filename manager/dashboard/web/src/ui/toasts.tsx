import { Store, useStore } from "@/store";
import { Icon } from "./Icon";

interface Toast {
  text: string;
  tone: "good" | "bad";
}

const SHOWN_MS = 5000;
const toasts = new Store<Toast[]>([]);
const dismiss = (gone: Toast) => toasts.set(toasts.value.filter((each) => each !== gone));

/** Tells how an action ended. A failure stays until it is dismissed. */
export function toast(text: string, tone: Toast["tone"] = "good"): void {
  const added = { text, tone };
  toasts.set([...toasts.value.filter((each) => each.text !== text).slice(-2), added]);
  if (tone === "good") setTimeout(() => dismiss(added), SHOWN_MS);
}

export function Toasts() {
  return (
    <div class="toasts" aria-live="polite">
      {useStore(toasts).map((each) => (
        <div key={each.text} class={`toast ${each.tone}`}>
          <Icon name={each.tone} />
          <span>{each.text}</span>
          <button class="quiet" aria-label="Dismiss" onClick={() => dismiss(each)}>
            <Icon name="close" />
          </button>
        </div>
      ))}
    </div>
  );
}
