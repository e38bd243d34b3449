import type { ComponentType } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";
import { Notice } from "./layout";

/** A component whose code is loaded on first render. */
export function lazy<P extends object>(load: () => Promise<{ default: ComponentType<P> }>): ComponentType<P> {
  let View: ComponentType<P> | undefined;
  return (props: P) => {
    const [outcome, setOutcome] = useState<"loaded" | "failed">();
    useLayoutEffect(() => {
      if (View) return;
      load().then(
        (module) => {
          View = module.default;
          setOutcome("loaded");
        },
        () => setOutcome("failed"),
      );
    }, []);
    if (View) return <View {...props} />;
    if (outcome !== "failed") return <div class="empty loading">Loading…</div>;
    return (
      <Notice tone="bad">
        This page could not be loaded. The manager is down or has been upgraded.{" "}
        <button onClick={() => location.reload()}>Reload</button>
      </Notice>
    );
  };
}
