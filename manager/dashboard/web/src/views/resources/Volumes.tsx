// The volumes of all nodes. Admins also see the age of each one's last backup.
import { hasRole } from "@/api/session";
import { link } from "@/router";
import { Ago, type Column } from "@/ui";
import { BackupState, useVolumeBackups } from "@/views/backups/VolumeStates";
import { DRIVER, InventoryPage, NODES, type Row } from "./InventoryPage";

export default function Volumes() {
  const backups = useVolumeBackups(hasRole("admin") ? "/shoal/v1/backup/volumes" : null).data?.Volumes;
  const backupOf = ({ Name, nodeNames }: Row) =>
    backups?.find(({ Volume, Node }) => Volume === Name && nodeNames.includes(Node));
  const lastBackup: Column<Row> = {
    title: "Last backup",
    sort: (row) => backupOf(row)?.LastAt ?? "",
    cell: (row) => {
      const backup = backupOf(row);
      if (!backup) return <span class="muted">none</span>;
      return (
        <a class="row" href={backup.App ? link("stacks", backup.App, "backups") : link("backups")}>
          <Ago time={backup.LastAt} />
          {backup.State !== "ok" && <BackupState {...backup} />}
        </a>
      );
    },
  };
  const columns = backups ? [{ ...NODES, minor: true }, lastBackup, DRIVER] : [NODES, DRIVER];
  return <InventoryPage title="Volumes" columns={columns} loss="Its data will be lost." />;
}
