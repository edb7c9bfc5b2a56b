// The coordinators, the backups and your own certificate.

import type { Timestamp } from "@bufbuild/protobuf/wkt";
import { ClusterService, type ClusterStatus, type MemberStatus } from "@proto/cluster_pb";
import { UserRole } from "@proto/identity_pb";
import { bytes, capitalized, count, counted, milliseconds, seconds, span, words } from "../format";
import { useCaller } from "../grid/caller";
import { useQuery } from "../grid/query";
import { hello } from "../grid/socket";
import { Badge, When } from "../parts/badges";
import { Command } from "../parts/command";
import { Card, Facts, PageHeader } from "../parts/layout";
import { Empty, Loaded, Omission } from "../parts/placeholders";
import { Table } from "../parts/table";

const SHOWN_BACKUPS = 8;
const EXPIRY_WARNING_MS = 14 * 86_400_000;

export function ClusterPage() {
  const answer = useQuery(ClusterService.method.getClusterStatus, {}, { every: 10 });
  const status = answer.data;
  return (
    <>
      <PageHeader title="Cluster" marks={status && <Health status={status} />} />
      <Loaded answer={answer}>
        {(status) => (
          <div class="charts">
            {status.members
              .toSorted((a, b) => a.name.localeCompare(b.name))
              .map((member) => (
                <Member key={member.id} member={member} status={status} />
              ))}
          </div>
        )}
      </Loaded>
      <div class="with-side">
        <Backups />
        <Identity clusterId={status?.clusterId} />
      </div>
    </>
  );
}

function Health({ status: { leader, term, members } }: { status: ClusterStatus }) {
  const reachable = members.filter((member) => member.reachable).length;
  const degraded = members.some(
    (member) => !member.reachable || member.backupOverdue || member.activeUnconfirmed || hasSickDisk(member),
  );
  return (
    <>
      {leader ? (
        <Badge tone={degraded ? "warning" : "succeeded"}>{degraded ? "Degraded" : "Healthy"}</Badge>
      ) : (
        <Badge tone="failed">No leader</Badge>
      )}
      <span class="muted">
        {reachable} of {counted(members.length, "coordinator")} reachable · term {count(term)}
      </span>
    </>
  );
}

function hasSickDisk({ diskState }: MemberStatus): boolean {
  return diskState !== "" && diskState !== "ok";
}

function DiskBadge({ state }: { state: string }) {
  return <Badge tone={state === "hung" ? "failed" : "warning"}>{capitalized(state)}</Badge>;
}

function Expiry({ time }: { time: Timestamp }) {
  const soon = (milliseconds(time) ?? 0) - Date.now() < EXPIRY_WARNING_MS;
  const text = <When time={time} />;
  return soon ? <Badge tone="warning">{text}</Badge> : text;
}

function Member({ member, status }: { member: MemberStatus; status: ClusterStatus }) {
  const { reachable, name, digest, backupAge, certificateExpireTime } = member;
  const leader = status.members.find((other) => other.name === status.leader);
  const behind = leader ? leader.appliedIndex - member.appliedIndex : 0n;
  const comparable = digest && leader?.digest && leader !== member && leader.digestIndex === member.digestIndex;
  const badge = reachable ? (
    <Badge tone={member === leader ? "running" : "queued"} icon="succeeded">
      {capitalized(member.role)}
    </Badge>
  ) : (
    <Badge tone="failed">Unreachable</Badge>
  );
  const backup = backupAge && `${span(seconds(backupAge))} behind`;
  return (
    <Card title={name} note={member.zone} controls={badge}>
      <Facts
        facts={[
          ["Address", member.address],
          ["Membership", member.state],
          [
            "Applied entries",
            reachable && `${count(member.appliedIndex)}${behind > 0n ? `, ${count(behind)} behind` : ""}`,
          ],

          ["Disk", hasSickDisk(member) && <DiskBadge state={member.diskState} />],
          ["Free disk", member.diskFreeBytes !== undefined && bytes(member.diskFreeBytes)],
          ["Version", member.version],
          ["Certificate expires", certificateExpireTime && <Expiry time={certificateExpireTime} />],
          ["Backup", backup && member.backupOverdue ? <Badge tone="warning">Overdue: {backup}</Badge> : backup],
          [
            "State",
            comparable &&
              (digest === leader.digest ? (
                "same as the leader's"
              ) : (
                <Badge tone="failed">Differs from the leader's</Badge>
              )),
          ],
          ["Writes", member.activeUnconfirmed && <Badge tone="warning">Paused until S3 answers</Badge>],
        ]}
      />
    </Card>
  );
}

function Backups() {
  const answer = useQuery(ClusterService.method.listBackups, {}, { every: 60 });
  return (
    <Card title="Backups" flush>
      <Loaded answer={answer}>
        {({ backups }) =>
          backups.length === 0 ? (
            <Empty title="No backups">
              <Command words={["cluster", "backup", "now"]} />
            </Empty>
          ) : (
            <>
              <Table
                label="Backups"
                rows={backups.slice(0, SHOWN_BACKUPS)}
                id={(backup) => backup.url}
                columns={[
                  { title: "Taken", cell: (backup) => <When time={backup.createTime} /> },
                  { title: "Location", class: "grow", cell: (backup) => <code class="cut">{backup.url}</code> },
                  { title: "Last entry", class: "number", cell: (backup) => count(backup.index) },
                  { title: "Size", class: "number", cell: (backup) => bytes(backup.sizeBytes) },
                ]}
              />
              {backups.length > SHOWN_BACKUPS && (
                <Omission>Not shown: {counted(backups.length - SHOWN_BACKUPS, "older backup")}.</Omission>
              )}
            </>
          )
        }
      </Loaded>
    </Card>
  );
}

function Identity({ clusterId }: { clusterId: string | undefined }) {
  const { info } = useCaller();
  const roles = info?.roles.map(({ role, queue }) => words(UserRole, role) + (queue && ` in ${queue}`));
  return (
    <Card title="Your connection">
      <Facts
        facts={[
          ["Signed in as", info?.name],
          ["Roles", roles && ([...new Set(roles)].join(", ") || "none")],
          ["Groups", info?.groups.join(", ")],
          ["Certificate expires", info?.certificateExpireTime && <When time={info.certificateExpireTime} />],
          ["Context", hello.value?.context],
          ["Cluster ID", clusterId && <code>{clusterId}</code>],
          ["Dashboard version", hello.value?.version],
        ]}
      />
    </Card>
  );
}
