// Prints, as JSON, the milliseconds that each page takes from a fresh load until it shows its data.
// Usage: npm run --silent load-times -- LINK JOB

import { chromium } from "@playwright/test";
import { launchOptions, settled, useNewerBuild } from "../tests/browser";

const [link, job] = process.argv.slice(2);
if (!link || !job) throw new Error("give a new link of `millgrid ui` and the id of a large job");

const VIEWS = {
  jobs: "/jobs",
  "jobs by owner": "/jobs?group=owner",
  "failed jobs": "/jobs?state=failed",
  job: `/jobs/${job}`,
  tasks: `/jobs/${job}/tasks`,
  task: `/jobs/${job}/tasks/0`,
  logs: `/jobs/${job}/logs`,
  timeline: `/jobs/${job}/timeline`,
  flow: `/jobs/${job}/flow`,
  queues: "/queues",
  pools: "/pools",
  workers: "/workers",
  schedules: "/schedules",
  cluster: "/cluster",
};

const browser = await chromium.launch(launchOptions());
try {
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 } });
  await useNewerBuild(context);
  const page = await context.newPage();
  // Signing in on a page that reads nothing leaves the grid's caches cold.
  await page.goto(link.replace(/#[^?]*/, "#/none"));
  await settled(page);
  const times: Record<string, number> = {};
  for (const [name, view] of Object.entries(VIEWS)) {
    await page.goto("about:blank");
    const start = performance.now();
    await page.goto(new URL(`/#${view}`, link).href);
    await settled(page);
    times[name] = Math.round(performance.now() - start);
    const problems = await page.locator(".problem").allInnerTexts();
    if (problems.length > 0) throw new Error(`${view} shows an error: ${problems.join("; ")}`);
  }
  console.log(JSON.stringify(times));
} finally {
  await browser.close();
}
