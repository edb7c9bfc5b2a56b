import { AxeBuilder } from "@axe-core/playwright";
import type { Page } from "@playwright/test";
import { show } from "./browser";
import { expect, test } from "./fixtures";

async function check(page: Page, what: string): Promise<void> {
  for (const colorScheme of ["light", "dark"] as const) {
    await page.emulateMedia({ colorScheme });
    await expect(page.locator("html")).toHaveAttribute("data-theme", colorScheme);
    const axe = new AxeBuilder({ page }).setLegacyMode().options({ resultTypes: ["violations"], preload: false });
    // The themes have the same markup, and differ only in colour.
    if (colorScheme === "dark") axe.withRules(["color-contrast", "link-in-text-block"]);
    const { violations } = await axe.analyze();
    const found = violations.flatMap(({ id, nodes }) =>
      nodes.map((node) => `${id}: ${node.html}\n${node.failureSummary ?? ""}`),
    );
    expect.soft(found, `${what}, ${colorScheme}`).toEqual([]);
  }
}

test("axe finds no violation on any page, light or dark", async ({ grid, sweep, page }) => {
  const waiting = await grid.admin.submit(`--name merge --hold --after-any ${sweep}`, "true");
  await grid.admin.run("schedule set yearly --cron @yearly -- true");
  await grid.admin.run("schedule run yearly");
  const views = {
    "/jobs": "merge",
    "/jobs?group=owner": "Succeeded",
    [`/jobs/${sweep}`]: "bad-c diverged",
    [`/jobs/${sweep}/tasks`]: "bad-e",
    [`/jobs/${sweep}/tasks/2`]: "bad-c diverged",
    [`/jobs/${sweep}/logs?find=diverged`]: "1 of 2 lines",
    [`/jobs/${sweep}/timeline`]: "6 attempts",
    [`/jobs/${sweep}/flow`]: "any result",
    [`/jobs/${sweep}/spec`]: "PASSWORD",
    [`/jobs/${waiting}`]: "Why it is waiting",
    "/jobs/999999": "Not found",
    "/queues": "All queues",
    "/queues/default": "Use by owner",
    "/pools": "Machines of spare",
    "/workers": "worker-2",
    "/workers/worker-1": "Jobs on this worker",
    "/schedules": "Manual",
    "/cluster": "Leader",
  };
  for (const [view, text] of Object.entries(views)) {
    await show(page, view);
    await expect(page.getByRole("main")).toContainText(text);
    await check(page, view);
  }
  await show(page, "/jobs");
  await page.getByLabel(`Select job ${waiting}`).check();
  await page.getByRole("button", { name: "Cancel" }).click();
  await check(page, "a dialog");
});
