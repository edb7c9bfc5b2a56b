// One grid for all tests, and a page that is signed in to its dashboard.

import { test as base, expect } from "@playwright/test";
import { settled, useNewerBuild } from "./browser";
import { type Dashboard, Grid } from "./grid";

interface Shared {
  grid: Grid;
  dashboard: Dashboard;
  /** A finished sweep named `fit`, whose tasks 2 and 4 have failed with exit code 3. */
  sweep: string;
}

export const test = base.extend<object, Shared>({
  grid: [
    // eslint-disable-next-line no-empty-pattern -- Playwright reads a fixture's dependencies from this pattern
    async ({}, use) => {
      const grid = new Grid();
      try {
        await grid.start("--workers 2 --worker-cpus 4 --pool spare=0..1 --boot 1h");
        await use(grid);
      } finally {
        await grid.stop();
      }
    },
    { scope: "worker", timeout: 180_000 },
  ],
  dashboard: [
    async ({ grid }, use) => {
      const dashboard = grid.admin.dashboard();
      await use(dashboard);
      await dashboard.stop();
    },
    { scope: "worker" },
  ],
  sweep: [
    async ({ grid }, use) => {
      const script = "echo fitting {sample}; case {sample} in bad-*) echo {sample} diverged >&2; exit 3; esac";
      const options = "--name fit --label team=ml --env PASSWORD=hunter2 --sweep sample=a,b,bad-c,d,bad-e,f";
      const id = await grid.admin.submit(options, script);
      await grid.admin.run(`wait --any-outcome ${id}`);
      await use(id);
    },
    { scope: "worker", timeout: 180_000 },
  ],

  // Every test also checks that the page throws nothing and stays within its Content Security Policy.
  context: async ({ context }, use) => {
    const problems: string[] = [];
    context.on("weberror", (error) => problems.push(error.error().message));
    context.on(
      "console",
      (message) => message.text().includes("Content Security Policy") && problems.push(message.text()),
    );
    await useNewerBuild(context);
    await use(context);
    expect(problems).toEqual([]);
  },
  page: async ({ page, dashboard }, use) => {
    await page.goto(await dashboard.link());
    await settled(page);
    await use(page);
  },
});

export { expect };
