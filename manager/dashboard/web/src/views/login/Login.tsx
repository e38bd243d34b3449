import { useLayoutEffect, useState } from "preact/hooks";
import { beginSession } from "@/api/session";
import { messageOf } from "@/format";
import { redirect, useQuery } from "@/router";
import { Card, Copy, Icon, Notice } from "@/ui";
import "./login.css";

async function signIn(proof: { code: string }): Promise<void> {
  const headers = { "Content-Type": "application/json" };
  const response = await fetch("/auth/login", { method: "POST", headers, body: JSON.stringify(proof) });
  const answer = await response.json();
  if (!response.ok) throw new Error(answer.message);
  beginSession(answer);
  redirect("#/");
}

export default function Login() {
  const [code] = useQuery("code");
  const [error, setError] = useState("");
  useLayoutEffect(() => {
    if (code) signIn({ code }).catch((failure) => setError(messageOf(failure)));
  }, [code]);
  if (code && !error) return <p class="splash">Shoal</p>;
  return (
    <main class="login column">
      <h1 class="brand">
        <Icon name="shoal" />
        Shoal
      </h1>
      <Card title="Sign in">
        {error && <Notice tone="bad">{error}</Notice>}
        <p class="muted">This command prints an address that signs you in:</p>
        <Copy text="shoal dashboard" />
      </Card>
    </main>
  );
}
