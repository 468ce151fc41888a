// The simulator's report, opened from a file in Chromium.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { pathToFileURL } from "node:url";
import { launch } from "./support.js";

const HOSTILE = `</title></svg><img src=x onerror=alert(1)>"'&amp;`;
const quoted = JSON.stringify(HOSTILE);
const SCENARIO = `
name = ${quoted}
description = ${quoted}
duration = "12s"
nodes = [{ zone = "east", count = 2 }, { zone = ${quoted} }]
workloads = [{ name = ${quoted}, keys = 30, rate = 60, writes = "50%" }, { type = "hash", keys = 2, rate = 10 }]
faults = [
  { kind = "partition", nodes = ${quoted}, at = "1s", for = "6s" },
  { kind = "crash", nodes = ${quoted}, at = "6s", for = "3s" },
]
expect = { lost_writes = 0, availability = "> 50%" }
`;
const folder = mkdtempSync(join(tmpdir(), "rumour-report-"));
const url = pathToFileURL(join(folder, "report.html")).href;
const requests = [];
let answers, browser, page;

before(async () => {
  writeFileSync(join(folder, "scenario.toml"), SCENARIO);
  const simulator = join(dirname(process.env.RUMOUR_BINARY), "rumour-sim");
  const flags = ["run", "scenario.toml", "--seed", "1", "--json", "--report", "report.html"];
  const run = spawnSync(simulator, flags, { cwd: folder, encoding: "utf8" });
  assert.equal(run.status, 1, run.error ?? run.stderr);
  answers = JSON.parse(run.stdout);
  browser = await launch();
  page = await browser.newPage();
  page.on("request", (request) => requests.push(request.url()));
  await page.goto(url);
});

after(async () => {
  await browser?.close();
  rmSync(folder, { recursive: true });
});

test("the report needs no other file, and text from the scenario stays text", async () => {
  assert.deepEqual(requests, [url]);
  assert.equal(await page.locator("img, script").count(), 0);
  assert.equal(await page.title(), HOSTILE);
  for (const selector of ["h1", "#description", "th:nth-child(3)"]) {
    assert.equal(await page.locator(selector).textContent(), HOSTILE);
  }
  const keys = await page.locator("h3 code").allTextContents();
  assert.ok(keys.some((key) => key.startsWith(HOSTILE)));
  assert.doesNotMatch(await page.locator("main").innerHTML(), /NaN|\binf\b/);
});

test("the verdicts and figures are those of the run", async () => {
  const lost = answers.figures.lost_writes;
  assert.equal(await page.locator("#verdicts .bad").innerText(), `Missed: lost_writes = 0 (found ${lost})`);
  const row = page.locator("tr", { hasText: "lost_writes" });
  assert.equal(await row.locator("td").nth(1).innerText(), String(lost));
  assert.match(await page.locator("main").innerText(), /CPU time is not modelled/);
});

test("a lane shows the faults of its node and how peers list it", async () => {
  const lanes = await page.locator(".lane").allTextContents();
  assert.equal(lanes.length, 3);
  assert.doesNotMatch(lanes[0], /partition|crash|down/);
  for (const shown of ["partition from 1.0 s to 7.0 s", "not running from 6.", "listed as suspect"]) {
    assert.ok(lanes[2].includes(shown), `${shown} in ${lanes[2]}`);
  }
});

test("charts and histories are drawn, and a phone does not scroll the page sideways", async () => {
  const staleness = page.locator("figure", { hasText: "Staleness" }).locator("path.first");
  const { width, height } = await staleness.boundingBox();
  assert.ok(width > 500 && height > 20, `${width} by ${height}`);
  const keys = page.getByRole("region", { name: "Keys" });
  assert.match(await keys.innerText(), /lost an acknowledged write[^]*had a read that was stale by/);
  assert.ok((await keys.locator("line.message").count()) > 0);
  assert.ok((await keys.locator("circle.bad").count()) > 0);
  await page.setViewportSize({ width: 360, height: 740 });
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
});
