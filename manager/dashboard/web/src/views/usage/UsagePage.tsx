// What `shoal top` and `shoal df` print. Each tab asks the nodes only while it is open.
import { link, type ViewProps } from "@/router";
import { Page, Tabs } from "@/ui";
import { Disk } from "./Disk";
import { Load } from "./Load";

export default function UsagePage({ parts: [tab = ""] }: ViewProps) {
  return (
    <Page title="Usage" subtitle="What uses the CPU, the memory and the disks.">
      <Tabs base={link("usage")} current={tab} tabs={{ "": "CPU and memory", disk: "Disk" }} />
      {tab === "disk" ? <Disk /> : <Load />}
    </Page>
  );
}
