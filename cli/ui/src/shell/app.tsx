import { useEffect, useErrorBoundary, useRef } from "preact/hooks";
import { GridError } from "../grid/errors";
import { late } from "../grid/query";
import { connection, hello } from "../grid/socket";
import { ClusterPage } from "../pages/cluster";
import { JobPage } from "../pages/job/page";
import { JobsPage } from "../pages/jobs/page";
import { PoolsPage } from "../pages/pools";
import { QueuesPage } from "../pages/queues/page";
import { SchedulesPage } from "../pages/schedules";
import { TaskPage } from "../pages/task/page";
import { WorkerPage } from "../pages/workers/worker";
import { WorkersPage } from "../pages/workers/page";
import { Icon } from "../parts/icon";
import { Card, PageHeader } from "../parts/layout";
import { Empty, Loading, Problem } from "../parts/placeholders";
import { href, parseId, route } from "../route";
import { TopBar } from "./top-bar";

export function App() {
  const main = useRef<HTMLElement>(null);
  const [section = "jobs", name, tab, index] = route.value.path;
  const page = section === "jobs" || section === "workers" ? [section, name, index].join("/") : section;
  // As after a page load, a new page starts at its top, and the keyboard at its content.
  useEffect(() => {
    scrollTo(0, 0);
    main.current?.focus({ preventScroll: true });
  }, [page]);
  return (
    <>
      <TopBar section={section} />
      <main ref={main} tabIndex={-1}>
        <Trouble />
        {connection.value === "refused" ? (
          <SignIn />
        ) : hello.value ? (
          <Page key={page} {...{ section, name, tab, index }} />
        ) : (
          <Loading />
        )}
      </main>
    </>
  );
}

function Page({ section, name, tab, index }: { section: string; name?: string; tab?: string; index?: string }) {
  const [error] = useErrorBoundary() as [unknown, unknown];
  if (error) return <Problem error={GridError.from(error)} />;
  const jobId = parseId(name);
  const taskIndex = parseId(index);
  switch (section) {
    case "jobs":
      if (name === undefined) return <JobsPage />;
      if (jobId && index === undefined) return <JobPage id={jobId} tab={tab} />;
      if (jobId && tab === "tasks" && taskIndex !== undefined) return <TaskPage jobId={jobId} index={taskIndex} />;
      break;
    case "queues":
      return <QueuesPage name={name} />;
    case "pools":
      return <PoolsPage name={name} />;
    case "workers":
      return name === undefined ? <WorkersPage /> : <WorkerPage name={name} />;
    case "schedules":
      return <SchedulesPage owner={name} name={tab} />;
    case "cluster":
      return <ClusterPage />;
  }
  return (
    <>
      <PageHeader title="Page not found" />
      <Card>
        <Empty title="This address is not a page of the dashboard" icon="search">
          <a href={href(["jobs"])}>Go to the jobs</a>
        </Empty>
      </Card>
    </>
  );
}

function Trouble() {
  const lost = connection.value === "lost";
  if (!lost && !late.value) return null;
  return (
    <div class="notice banner tone-warning" role="alert">
      <Icon name="warning" />
      {lost ? (
        <p>
          <strong>Disconnected.</strong> Is <code>millgrid ui</code> still running? The page reconnects by itself, and
          shows old data until then.
        </p>
      ) : (
        <p>
          <strong>The grid is not answering.</strong> The page keeps trying, and may show old data until then.{" "}
          <code>millgrid doctor</code> checks the connection.
        </p>
      )}
    </div>
  );
}

function SignIn() {
  return (
    <>
      <PageHeader title="Sign in" />
      <Card>
        <Empty title="This page needs a new link" icon="lock">
          <p>
            Press <kbd>Enter</kbd> in the terminal where <code>millgrid ui</code> runs, and open the link that it
            prints.
          </p>
          <p>
            A link works once, for a minute. After that, all tabs of this browser stay signed in until the command ends.
          </p>
        </Empty>
      </Card>
    </>
  );
}
