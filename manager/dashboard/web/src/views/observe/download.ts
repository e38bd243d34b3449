const KEPT_MS = 60_000;

/** Lets the browser save content. Its type keeps a container's HTML from ever running as this page. */
export function download(name: string, content: Blob): void {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), KEPT_MS);
}
