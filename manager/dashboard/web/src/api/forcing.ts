import { ApiError, call, get, path } from "@/api/client";
import type { RiskyChange } from "@/api/wire/api.apps.services";
import type { ServiceRow } from "@/api/wire/api.live_state";

const NEEDS_FORCE = /^this (.*); to do it anyway, add force=1$/;

/** Like `call`, but asks the user if the change would end a deploy or a canary. */
export async function callAsking(method: string, route: string, body?: unknown): Promise<unknown> {
  try {
    return await call(method, route, body);
  } catch (error) {
    const effect = error instanceof ApiError && error.status === 409 && error.message.match(NEEDS_FORCE)?.[1];
    if (!effect) throw error;
    if (!confirm(`This ${effect}. Continue?`)) throw new Error("Cancelled. The deploy continues.");
    return call(method, `${route}${route.includes("?") ? "&" : "?"}force=1`, body);
  }
}

const ASKED = ["migration-ended", "database-password"];

/** Fails unless the user agrees to end a migration or to change a database's password, if there is one. */
export function confirmRisks(risks: RiskyChange[]): void {
  const warnings = risks.filter(({ Kind }) => ASKED.includes(Kind)).map(({ Message }) => `${Message}.`);
  if (warnings.length && !confirm(`${warnings.join("\n")}\nContinue?`))
    throw new Error("Cancelled. Nothing was changed.");
}

/** The same before a change that ends all tasks of a service, as scaling it to 0 would. */
export async function confirmEnd({ ID, App, Mode }: ServiceRow): Promise<void> {
  if (App && Mode === "replicated")
    confirmRisks(await get<RiskyChange[]>(path`/shoal/v1/services/${ID}/risks?replicas=0`));
}
