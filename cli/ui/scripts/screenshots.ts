// Takes the manual's picture from a real grid. With a directory, also pictures of every page, light and dark.
// Usage: npm run screenshots [-- DIRECTORY]

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "@playwright/test";
import { launchOptions, show, useNewerBuild } from "../tests/browser";
import { Grid } from "../tests/grid";
import { GRID_OPTIONS, submitWorkload } from "./workload";

const MANUAL_PICTURE = join(import.meta.dirname, "../../../docs/images/dashboard.png");
/** The sweep is pictured while it runs, once this many of its tasks have succeeded. */
const SUCCEEDED_TASKS = 800;

const [directory] = process.argv.slice(2);
const grid = new Grid();
const browser = await chromium.launch(launchOptions());
try {
  await grid.start(GRID_OPTIONS);
  const { ada, sweep, million, flow, waiting, nodes } = await submitWorkload(grid);
  while (((await ada.job(sweep)).tasks.succeeded ?? 0) < SUCCEEDED_TASKS) await sleep(2000);

  const context = await browser.newContext({ viewport: { width: 1360, height: 860 } });
  await useNewerBuild(context);
  const page = await context.newPage();
  const dashboard = ada.dashboard();
  try {
    await page.goto(await dashboard.link());
    await show(page, `/jobs/${sweep}`);
    await page.locator(".excerpt").nth(1).waitFor();
    await page.screenshot({ path: MANUAL_PICTURE });

    const tabs = ["", "/tasks", "/tasks/77", "/timeline", "/spec"].map((tab) => `/${sweep}${tab}`);
    const jobs = ["", "?group=owner", ...tabs, `/${million}`, `/${flow}/flow`, `/${waiting}`, `/${nodes}`];
    const others = ["/queues", "/queues/night", "/pools", "/workers", "/workers/worker-1", "/schedules", "/cluster"];
    for (const view of directory ? [...jobs.map((view) => `/jobs${view}`), ...others] : []) {
      await show(page, view);
      for (const colorScheme of ["light", "dark"] as const) {
        await page.emulateMedia({ colorScheme });
        await page.screenshot({
          path: join(directory ?? "", `${view.slice(1).replace(/\W/g, "-")}-${colorScheme}.png`),
        });
      }
    }
  } finally {
    await dashboard.stop();
  }
} finally {
  await browser.close();
  await grid.stop();
}
