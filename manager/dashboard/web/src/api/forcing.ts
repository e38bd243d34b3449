import { ApiError, call } from "@/api/client";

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
