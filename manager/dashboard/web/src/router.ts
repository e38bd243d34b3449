// The view and its filters live in the address's fragment, so every view has a link.
import { Store, useStore } from "@/store";

export interface Place {
  parts: string[];
  query: URLSearchParams;
}

/** What a view gets: the parts of its address after its own name. */
export interface ViewProps {
  parts: string[];
}

function decode(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part; // a lone % in a typed address
  }
}

function current(): Place {
  const [path = "", ...query] = location.hash.slice(1).split("?");
  return { parts: path.split("/").filter(Boolean).map(decode), query: new URLSearchParams(query.join("?")) };
}

export const place = new Store(current());
addEventListener("hashchange", () => place.set(current()));

/** `link("services", name, "logs")` is that view's address; the parts may be any text. */
export function link(...parts: string[]): string {
  return `#/${parts.filter(Boolean).map(encodeURIComponent).join("/")}`;
}

export function navigate(address: string): void {
  location.hash = address;
}

/** Changes the address without a new entry in the browser's history. */
export function redirect(address: string): void {
  history.replaceState(null, "", address);
  place.set(current());
}

/** Like `useState`, for a value that belongs in the view's link. */
export function useQuery(name: string, fallback = ""): [string, (value: string) => void] {
  const set = (value: string) => {
    const { parts, query } = current();
    if (value === fallback) query.delete(name);
    else query.set(name, value);
    redirect(link(...parts) + (query.size ? `?${query}` : ""));
  };
  return [useStore(place).query.get(name) ?? fallback, set];
}
