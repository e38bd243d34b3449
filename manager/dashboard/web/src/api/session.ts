// Who is signed in. The token is in the page's own storage, never in a cookie.
import { Store } from "@/store";

const ROLES = ["viewer", "deployer", "admin"] as const;
export type Role = (typeof ROLES)[number];

export interface Session {
  token: string;
  name: string;
  role: Role;
}

const KEY = "shoal.session";
const stored = (): Session | null => JSON.parse(localStorage.getItem(KEY) ?? "null");

export const session = new Store(stored());
addEventListener("storage", ({ key }) => key === KEY && session.set(stored()));

export function beginSession(begun: Session): void {
  localStorage.setItem(KEY, JSON.stringify(begun));
  session.set(begun);
}

/** Forgets the token in all tabs. */
export function endSession(): void {
  localStorage.removeItem(KEY);
  session.set(null);
}

export async function signOut(): Promise<void> {
  const headers = { Authorization: `Bearer ${session.value?.token}` };
  await fetch("/auth/logout", { method: "POST", headers }).finally(endSession);
}

/** Whether the user has at least this role. */
export function may(role: Role): boolean {
  return session.value !== null && ROLES.indexOf(session.value.role) >= ROLES.indexOf(role);
}
