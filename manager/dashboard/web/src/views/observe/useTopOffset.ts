import { useLayoutEffect } from "preact/hooks";

/** Sets `--top` to the element's offset from the top of the page, so CSS can make it fill the window. */
export function useTopOffset(box: { current: HTMLElement | null }): void {
  useLayoutEffect(() => {
    const element = box.current;
    const measure = () =>
      element?.style.setProperty("--top", `${Math.round(element.getBoundingClientRect().top + scrollY)}px`);
    measure();
    addEventListener("resize", measure);
    return () => removeEventListener("resize", measure);
  });
}
