import type { App } from "@/views/apps/summary";
import { canaryOf, SettingsCanaryChoice } from "@/views/releases/CanaryChoice";
import { ChangeButton, type ChangeProps } from "@/views/spec/progress";

interface Props extends ChangeProps {
  app: App;
  body: (fields: FormData) => object | Promise<object>;
}

/** Changes an app's variables, secrets or domains, with or without a canary. */
export function SettingsButton({ app, body, confirm, ...button }: Props) {
  return (
    <ChangeButton
      {...button}
      body={async (fields) => ({ ...(await body(fields)), ...canaryOf(fields) })}
      confirm={
        <>
          {confirm}
          <SettingsCanaryChoice app={app} />
        </>
      }
    />
  );
}
