import { readFileSync } from "node:fs";
import { show } from "./browser";
import { expect, test } from "./fixtures";

test("a sweep says what its failures share and wrote, is sorted and filtered, and has downloads", async ({
  grid,
  page,
}) => {
  const script = "case {seed} in 1) echo {lr} > result.csv;; *) echo {lr} > other.csv; esac";
  const id = await grid.admin.submit("--sweep lr=0.1,0.02 --sweep seed=1,2 --out result.csv", script);
  await grid.admin.run(`wait --any-outcome ${id}`);
  await show(page, `/jobs/${id}`);
  await expect(page.locator(".failure h3")).toContainText("result.csv");
  await expect(page.locator(".written")).toHaveText(`Task ${id}.1 wrote other.csv`);
  await expect(page.locator(".shared")).toHaveText("All 2 failed tasks have seed=2; no task with it succeeded.");
  await page.getByRole("link", { name: "seed=2" }).click();
  await expect(page.locator(".row-link")).toHaveText([`${id}.1`, `${id}.3`]);
  await page.getByRole("link", { name: "lr", exact: true }).click();
  await expect(page.locator(".row-link")).toHaveText([`${id}.3`, `${id}.1`]);

  for (const [tab, name] of Object.entries({ Results: "result.csv", "Files of failed attempts": "other.csv" })) {
    await page.getByRole("link", { name: tab }).click();
    const [download] = await Promise.all([
      page.waitForEvent("download"),
      page.getByRole("link", { name }).last().click(),
    ]);
    expect([download.suggestedFilename(), readFileSync(await download.path(), "utf8")]).toEqual([name, "0.02\n"]);
  }
});

test("a retry raises the limits, and the skipped job follows", async ({ grid, page }) => {
  const id = await grid.admin.submit("--time 1s --mem 100M", "test {attempt} = 2 || exec sleep 600");
  const next = await grid.admin.submit(`--after ${id}`, "true");
  await grid.admin.run(`wait --any-outcome ${next}`);
  await show(page, `/jobs/${id}/tasks/0`);
  await page.getByRole("button", { name: "Retry" }).click();
  await expect(page.getByLabel("Time limit")).toHaveValue("2s");
  await page.getByLabel("Time limit").fill("1h30m");
  await page.getByLabel("Memory per task").fill("200M");
  await page.getByLabel("dependent jobs").check();
  await expect(page.getByRole("dialog").locator("code")).toHaveText(
    `millgrid retry ${id}.0 --failed --mem 200M --time 1h30m --dependents`,
  );
  await page.getByRole("button", { name: "Retry task" }).click();
  await expect(page.getByRole("row", { name: "Attempt 2" })).toContainText("200 MiB, time limit 1h 30m");
  await expect.poll(() => grid.admin.job(next)).toMatchObject({ state: "succeeded" });
});

test("a running call shows its function, its usage and no frames", async ({ grid, page }) => {
  const id = await grid.admin.submit("--name train --env MILLGRID_CALLS=1", "echo 0 raised gAQ=; exec sleep 600");
  await show(page, `/jobs/${id}`);
  await expect(page.locator(".log-text")).toHaveText(["`train` raised an exception"]);
  await expect(page.locator(".facts-inline")).toContainText(/In use now[\d.]+ CPUs, \d.*Python functiontrain/);
  await show(page, `/jobs/${id}/tasks/0`);
  await expect(page.getByText("Memory now")).toBeVisible();
  await grid.admin.run(`cancel ${id}`);
});

test("delayed tasks don't count as queued, and a phone's top bar has one row", async ({ grid, page }) => {
  const id = await grid.admin.submit("--at +1h --array 1-500", "true");
  await page.setViewportSize({ width: 360, height: 740 });
  // Other tests leave a few held tasks.
  await expect(page.locator(".stat", { hasText: "Queued tasks" })).toHaveText(/tasks\d and 500 waiting/);
  expect((await page.getByRole("banner").boundingBox())?.height).toBeLessThan(60);
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);
  await grid.admin.run(`cancel ${id}`);
});
