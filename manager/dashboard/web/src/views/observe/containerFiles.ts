// Reads the files of a container through the routes of `docker cp`.
import { get, path, request } from "@/api/client";

/** `mode` has the bits of Go's `os.FileMode`; `linkTarget` is the fully resolved target of a symlink. */
export interface Entry {
  name: string;
  size: number;
  mode: number;
  mtime: string;
  linkTarget: string;
}

export interface Listing {
  Entries: Entry[];
  Truncated: boolean;
}

/** An opened path, with the listing of a directory or the content of a text file. */
export interface Opened {
  at: string;
  entry: Entry;
  listing?: Listing;
  text?: string;
}

export const MAX_SHOWN_BYTES = 2 ** 20;
const MAX_SAVED_BYTES = 2 ** 29;
const TYPE_BITS = 0x8f200000;
const BLOCK = 512;

export const isDirectory = ({ mode }: Entry) => mode >>> 31 === 1;
export const isFile = ({ mode }: Entry) => (mode & TYPE_BITS) === 0;

const archive = (container: string, at: string) => path`/containers/${container}/archive?path=${at}`;

export async function open(container: string, wanted: string, signal: AbortSignal): Promise<Opened> {
  const found = await describe(container, wanted, signal);
  const at = found.linkTarget || wanted;
  const entry = found.linkTarget ? await describe(container, at, signal) : found;
  if (isDirectory(entry))
    return {
      at,
      entry,
      listing: await get<Listing>(path`/containers/${container}/files?path=${at}`, signal),
    };
  if (!isFile(entry) || entry.size > MAX_SHOWN_BYTES) return { at, entry };
  const content = await firstFile(await readArchive(container, at, signal));
  return { at, entry, text: textOf(new Uint8Array(await content.arrayBuffer())) };
}

async function describe(container: string, at: string, signal: AbortSignal): Promise<Entry> {
  const ask = (method: string) => request(method, archive(container, at), undefined, signal);
  const response = await ask("HEAD").catch(() => ask("GET")); // a HEAD error has no message
  const encoded = atob(response.headers.get("X-Docker-Container-Path-Stat") ?? "");
  return JSON.parse(new TextDecoder().decode(Uint8Array.from(encoded, (byte) => byte.charCodeAt(0))));
}

export async function readArchive(container: string, at: string, signal?: AbortSignal): Promise<Blob> {
  const reader = (await request("GET", archive(container, at), undefined, signal)).body!.getReader();
  const parts: BlobPart[] = [];
  for (let size = 0; size <= MAX_SAVED_BYTES;) {
    const { value } = await reader.read();
    if (!value) return new Blob(parts);
    parts.push(value);
    size += value.length;
  }
  await reader.cancel();
  throw new Error(`${at} is larger than 512 MiB. Use docker cp to download it.`);
}

/** Returns the content of the first regular file in a tar archive, skipping extended headers. */
export async function firstFile(tar: Blob): Promise<Blob> {
  for (let at = 0; at < tar.size;) {
    const size = parseInt(await tar.slice(at + 124, at + 136).text(), 8);
    if ((await tar.slice(at + 156, at + 157).text()) === "0") return tar.slice(at + BLOCK, at + BLOCK + size);
    at += BLOCK * (1 + Math.ceil(size / BLOCK));
  }
  throw new Error("This is not a regular file.");
}

function textOf(content: Uint8Array): string | undefined {
  return content.includes(0) ? undefined : new TextDecoder().decode(content);
}
