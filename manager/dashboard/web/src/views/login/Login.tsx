import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { auth, beginSession, type Session, session } from "@/api/session";
import { messageOf } from "@/format";
import { place, redirect } from "@/router";
import { useStore } from "@/store";
import { Card, Copy, Field, Icon, Notice } from "@/ui";
import "./login.css";

interface Methods {
  oidc?: boolean;
  certificate?: boolean;
}

/** The state that this tab needs when the OIDC provider redirects back. */
interface Pending {
  ticket: string;
  next: string;
}

const PENDING = "shoal.oidc";

/** The view to open after signing in. */
const wanted = () => (place.value.parts[0] === "login" ? "#/" : location.hash || "#/");

async function signIn(proof: object, next = wanted()): Promise<void> {
  beginSession(await auth<Session>("login", proof));
  redirect(next);
}

async function goToProvider(): Promise<void> {
  const { url, ticket } = await auth<{ url: string; ticket: string }>("oidc", {});
  sessionStorage.setItem(PENDING, JSON.stringify({ ticket, next: wanted() }));
  location.assign(url);
}

/** Signs in with the code in the URL, which comes from `shoal dashboard` or the OIDC provider. */
async function redeem(query: URLSearchParams, pending: Pending | null): Promise<void> {
  const { code, state, error } = Object.fromEntries(query);
  if (state === undefined) return signIn({ code });
  if (!pending) throw new Error("This sign-in was not started in this tab. Try again.");
  if (error) throw new Error(`The identity provider denied the sign-in: ${error}`);
  return signIn({ code, state, ticket: pending.ticket }, pending.next);
}

export default function Login() {
  const { parts, query } = useStore(place);
  const [error, setError] = useState("");
  const redeems = parts[0] === "login" && query.has("code");
  useLayoutEffect(() => {
    if (!redeems) return;
    const pending: Pending | null = JSON.parse(sessionStorage.getItem(PENDING) ?? "null");
    sessionStorage.removeItem(PENDING);
    redeem(query, pending).catch((failure) => {
      setError(messageOf(failure));
      redirect(pending && !session.value ? pending.next : "#/login");
    });
  }, [redeems && query.get("code")]);
  if (redeems) return <p class="splash">Shoal</p>;
  return (
    <main class="login column">
      <h1 class="brand">
        <Icon name="shoal" />
        Shoal
      </h1>
      <Card title="Sign in">
        {error && <Notice tone="bad">{error}</Notice>}
        {session.value && <a href="#/">Continue as {session.value.name}</a>}
        <SignInForm onError={setError} />
      </Card>
      <p class="muted">No account? Run this command on a manager to get a sign-in link:</p>
      <Copy text="shoal dashboard" />
    </main>
  );
}

function SignInForm({ onError }: { onError: (message: string) => void }) {
  const [methods, setMethods] = useState<Methods>({});
  const [busy, setBusy] = useState(false);
  const show = (failure: unknown) => onError(messageOf(failure));
  useEffect(() => {
    document.title = "Sign in · Shoal";
    auth<Methods>("methods").then(setMethods, show);
  }, []);
  const attempt = async (method: () => Promise<void>) => {
    if (busy) return;
    onError("");
    setBusy(true);
    await method().catch(show);
    setBusy(false);
  };
  const submit = (event: Event) => {
    event.preventDefault();
    attempt(() => signIn(Object.fromEntries(new FormData(event.target as HTMLFormElement))));
  };
  return (
    <form class="column" onSubmit={submit}>
      <Field label="Username">
        <input name="name" autocomplete="username" autocapitalize="none" autofocus required />
      </Field>
      <Field label="Password">
        <input name="password" type="password" autocomplete="current-password" required />
      </Field>
      <button type="submit" class="primary" aria-busy={busy}>
        Sign in
      </button>
      {methods.oidc && (
        <button type="button" onClick={() => attempt(goToProvider)}>
          Use single sign-on
        </button>
      )}
      {methods.certificate && (
        <button type="button" onClick={() => attempt(() => signIn({ certificate: true }))}>
          Use my certificate
        </button>
      )}
    </form>
  );
}
