import { get } from "node:http";
import { settled, show } from "./browser";
import { expect, test } from "./fixtures";

/** The status with which the dashboard answers a WebSocket handshake. */
function handshake(link: string, headers: Record<string, string>): Promise<number | undefined> {
  const upgrade = {
    Connection: "Upgrade",
    Upgrade: "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": Buffer.alloc(16).toString("base64"),
  };
  return new Promise((resolve, reject) => {
    get(new URL("/socket", link), { headers: { ...upgrade, ...headers }, agent: false })
      .on("response", (response) => resolve(response.resume().statusCode))
      .on("upgrade", (response, socket) => {
        socket.destroy();
        resolve(response.statusCode);
      })
      .on("error", reject);
  });
}

test("a wrong Host or Origin is refused", async ({ dashboard }) => {
  const link = await dashboard.link();
  const { origin, port } = new URL(link);
  expect(await handshake(link, { Origin: origin })).toBe(101);
  expect(await handshake(link, {})).toBe(403);
  expect(await handshake(link, { Origin: "http://other.example" })).toBe(403);
  expect(await handshake(link, { Origin: "http://127.0.0.1:1" })).toBe(403);
  expect(await handshake(link, { Host: `other.example:${port}`, Origin: `http://other.example:${port}` })).toBe(403);
});

test("a wrong token or a used link is refused, and a new link signs in", async ({ sweep, dashboard, page }) => {
  const refused = page.getByText("This page needs a new link");
  const reopen = async (url: string) => {
    await page.evaluate(() => localStorage.setItem("millgrid.token", "0".repeat(64)));
    await page.goto("about:blank");
    await page.goto(url);
  };
  const link = await dashboard.link();
  await reopen(link);
  await expect(page.getByRole("heading", { name: "Jobs" })).toBeVisible();
  expect(page.url()).not.toContain("code=");

  for (const url of [link, new URL(`/#/jobs/${sweep}`, link).href]) {
    await reopen(url);
    await expect(refused).toBeVisible();
  }
  await page.goto(await dashboard.link());
  await expect(page.getByRole("heading", { name: "Jobs" })).toBeVisible();
});

test("markup in a name, label, row or log stays text", async ({ grid, page }) => {
  const markup = "<script>document.title=1</script><img/src=x><a/href=x>y</a>";
  const options = `--wait --name ${markup} --label note=${markup} --each-line ${grid.write("lines", `${markup}\n`)}`;
  const id = await grid.admin.submit(options, "echo '{line}'");
  for (const [view, places] of [
    ["/jobs", [".row-link", ".label"]],
    [`/jobs/${id}`, ["h1", ".label", ".log-text"]],
    [`/jobs/${id}/tasks/0`, [".trail a", "dd", ".log-text"]],
  ] as const) {
    await show(page, view);
    for (const place of places) await expect(page.locator(place, { hasText: markup })).toBeVisible();
    await expect(page.locator("main :is(script, img, a:not([href^='#/']))")).toHaveCount(0);
  }
});

test("environment values are hidden until their owner asks", async ({ sweep, page }) => {
  await show(page, `/jobs/${sweep}/spec`);
  await expect(page.getByText("PASSWORD")).toBeVisible();
  expect(await page.content()).not.toContain("hunter2");
  await page.getByRole("button", { name: "Show values" }).click();
  await expect(page.getByText("hunter2")).toBeVisible();
});

test("a viewer gets no logs, rows or environment, and no actions", async ({ grid, sweep, context }) => {
  const dashboard = (await grid.user("vera", "viewer")).dashboard();
  const page = await context.newPage();
  let received = "";
  page.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => (received += payload.toString())));
  try {
    await page.goto(await dashboard.link());
    await show(page, `/jobs/${sweep}`);
    await expect(page.getByText("Exit code 3")).toBeVisible();
    await expect(page.getByText("vera")).toBeVisible();
    await expect(page.getByRole("button", { name: "Retry" })).toBeHidden();
    await show(page, `/jobs/${sweep}/tasks/2`);
    await expect(page.getByText("Access denied")).toBeVisible();
    await show(page, `/jobs/${sweep}/spec`);
    await expect(page.getByText("PASSWORD")).toBeVisible();
    await expect(page.getByRole("button", { name: "Show values" })).toBeHidden();
    expect(received).toContain("PASSWORD");
    expect(received).not.toMatch(/hunter2|bad-c/);
  } finally {
    await dashboard.stop();
  }
});

test("a read-only dashboard offers no actions, and says when its command has ended", async ({
  grid,
  sweep,
  context,
}) => {
  const dashboard = grid.admin.dashboard("--read-only", sweep);
  const page = await context.newPage();
  try {
    await page.goto(await dashboard.link());
    await settled(page);
    await expect(page.getByText("bad-c diverged")).toBeVisible();
    await expect(page.getByRole("button", { name: "Retry" })).toBeHidden();
  } finally {
    await dashboard.stop();
  }
  await expect(page.getByRole("alert")).toContainText("Disconnected");
  await expect(page.getByRole("heading", { name: "fit" })).toBeVisible();
});
