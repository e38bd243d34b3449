// The user's session. The token is kept in localStorage, never in a cookie.
import { Store } from "@/store";

const ROLES = ["viewer", "deployer", "admin"] as const;
export type Role = (typeof ROLES)[number];

export interface Session {
  token: string;
  name: string;
  role: Role;
  /** The apps that the user is limited to, if any. */
  apps?: string[];
  expires: string;
  hasPassword: boolean;
}

const KEY = "shoal.session";
const stored = (): Session | null => JSON.parse(localStorage.getItem(KEY) ?? "null");

export const session = new Store(stored());
addEventListener("storage", ({ key }) => key === KEY && session.set(stored()));

export function beginSession(begun: Session): void {
  localStorage.setItem(KEY, JSON.stringify(begun));
  session.set(begun);
}

/** Clears the token in all tabs. */
export function endSession(): void {
  localStorage.removeItem(KEY);
  session.set(null);
}

/** Calls a route under `/auth/`: POST if there is a body, otherwise GET. */
export async function auth<T>(route: string, body?: object): Promise<T> {
  const response = await fetch(`/auth/${route}`, {
    method: body ? "POST" : "GET",
    headers: { "Content-Type": "application/json", Authorization: `Bearer ${session.value?.token}` },
    body: JSON.stringify(body),
  }).catch(() => {
    throw new Error(`The manager at ${location.host} is not responding.`);
  });
  const answer = JSON.parse((await response.text()) || "{}");
  if (!response.ok) throw new Error(answer.message);
  return answer;
}

/** Clears the token even if the manager cannot end the session. */
export function signOut(): Promise<void> {
  return auth("logout", {}).then(endSession, endSession);
}

/** Reloads the role, which an admin may have changed. The live stream reports connection errors. */
export async function refreshRole(): Promise<void> {
  const known = session.value;
  const now = await auth<Omit<Session, "token">>("session").catch(console.debug);
  const rights = ({ role, apps, hasPassword }: Omit<Session, "token">) => [role, hasPassword, apps].join();
  const changed = known && now && rights(now) !== rights(known);
  if (changed && session.value === known) beginSession({ ...known, ...now });
}

/** Whether the user has at least this role. */
export function hasRole(role: Role): boolean {
  return session.value !== null && ROLES.indexOf(session.value.role) >= ROLES.indexOf(role);
}

/** Whether the user is limited to some apps, and so sees nothing of the cluster itself. */
export const isLimited = () => Boolean(session.value?.apps?.length);
