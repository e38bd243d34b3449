const KEPT_MS = 60_000;

/** Saves content as a file. The MIME type prevents a container's HTML from running in this origin. */
export function download(name: string, content: Blob): void {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), KEPT_MS);
}
