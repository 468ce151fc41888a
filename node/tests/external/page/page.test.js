// The page as the binary serves it, in Chromium. The tests share a cluster; those that harm it come last.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { behindPrefix, Cluster, launch, say, sees, visit } from "./support.js";

const HOSTILE = `<img src=x onerror=alert(1)>"&amp;`;
const cluster = new Cluster();
const nodes = [];
let browser;

before(async () => {
  browser = await launch();
  for (const [at, zone] of ["north", "south", HOSTILE].entries()) {
    nodes.push(await cluster.start(`cache-${at + 1}`, "--zone", zone));
  }
});

after(() => Promise.all([browser?.close(), cluster.stop()]));

async function inspect(page, key) {
  await page.getByRole("textbox", { name: "Key" }).fill(key);
  await page.getByRole("button", { name: "Inspect" }).click();
}

test("a healthy cluster says so, and its charts show what clients do", () =>
  visit(browser, nodes[0].url, async (page) => {
    await sees(page, "h1", /^Healthy/);
    await sees(page, "#judgement", "2 nodes may fail");
    await sees(page, "#judgement", "Quorums survive 1 failure. Locks survive 1 failure.");
    await sees(page, "#members-note", /^3 healthy$/);
    await sees(page, "#slots", "16,384 complete");
    await sees(page, "#events", "cache-2 joined.");
    assert.match(await page.title(), /Healthy/);
    // At another node than the asked one, as the charts are of the whole cluster.
    const work = setInterval(() => say(nodes[1], ["SET here 1", "GET here", "GET absent"]), 200);
    await sees(page, "figure", /Hit ratio[45]\d/).finally(() => clearInterval(work));
    assert.equal(
      await page
        .locator("figure")
        .getByRole("img", { name: /: .+\.$/ })
        .count(),
      6,
    );
    await page.locator(".plot").first().hover();
    await sees(page, "#charts-note", /values at \d\d:/);
    assert.doesNotMatch(await page.locator("main").innerText(), /undefined|NaN|null|\[object/);
  }));

test("the charts span the history that exists, up to 15 minutes", () =>
  visit(browser, nodes[0].url, async (page) => {
    const overview = await (await fetch(`${nodes[0].url}api/v1/overview`)).json();
    const idle = { ops_per_s: 0, errors_per_s: 0, hit_ratio: null, p50_s: null, p99_s: null, lag_s: 0 };
    const sample = (_, at) => ({ ...idle, memory_bytes: 0, at_ms: overview.at_ms - 5000 * at });
    const history = (length) => Array.from({ length }, sample).reverse();
    overview.samples = history(7);
    await page.route("**/overview", (route) => route.fulfill({ json: overview }));
    await sees(page, ".axis", /−30\ss/);
    await page.locator('.trace[d^="M0"]').first().waitFor({ state: "attached" });
    overview.samples = history(400);
    await sees(page, "#charts-note", /last 15\smin/);
    overview.samples = [];
    await sees(page, "figcaption", "No samples yet.");
    await sees(page, ".axis", /−10\ss/);
  }));

test("a hostile zone stays text, and a phone scrolls only the table sideways", () =>
  visit(browser, nodes[0].url, async (page) => {
    await page.setViewportSize({ width: 360, height: 740 });
    await sees(page, "#members td", HOSTILE);
    assert.equal(await page.locator("img").count(), 0);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  }));

test("it works behind a path prefix, and polls leave focus and selection alone", async (t) =>
  visit(browser, await behindPrefix(t, nodes[0], "/ops/cache/"), async (page) => {
    await sees(page, "h1", /^Healthy/);
    const table = page.getByRole("group", { name: "Members" });
    await table.focus();
    await page.getByRole("rowheader", { name: "cache-2" }).selectText();
    const updated = await page.locator("#updated").innerText();
    await page.locator("#updated", { hasNotText: updated }).waitFor();
    assert.equal(await page.evaluate(() => getSelection().toString().trim()), "cache-2");
    assert.ok(await table.evaluate((element) => element === document.activeElement));
  }));

test("a look-up shows each owner's copy, keeps the key as text, and fits a phone", () =>
  visit(browser, nodes[0].url, async (page) => {
    const key = "<img/src=x>&a+b";
    await say(nodes[1], [`SET ${key} secret`, "WAIT 2 30000"]);
    await page.setViewportSize({ width: 360, height: 740 });
    await inspect(page, key);
    await sees(page, "#inspection p", `The owners agree. ${key} is in slot`);
    assert.equal(await page.locator("#inspection tr", { hasText: /string6.Bnever.*cache-2:/ }).count(), 3);
    assert.doesNotMatch(await page.locator("#inspection").innerText(), /secret|undefined|null/);
    assert.equal(await page.locator("img").count(), 0);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
    await inspect(page, "no such key");
    await sees(page, "#inspection td", "absent");
  }));

test("a node with tokens shows nothing until one is given", async (t) => {
  const guarded = new Cluster();
  t.after(() => guarded.stop());
  const token = "a-token-that-may-only-read";
  const node = await guarded.start("alone", "--admin-read-token-file", guarded.file("token", `${token}\n`));
  await visit(browser, node.url, async (page) => {
    const signIn = async (text) => {
      await page.getByLabel("Token").fill(text);
      await page.getByRole("button", { name: "Sign in" }).click();
    };
    await signIn("wrong");
    await sees(page, "#refusal", "does not accept");
    await signIn("ключ");
    await sees(page, "#refusal", "ASCII");
    assert.ok(await page.locator("#overview").isHidden());
    await signIn(token);
    await sees(page, "#members", "alone");
    await page.reload();
    await sees(page, "#members", "alone");
    await inspect(page, "key");
    await sees(page, "#inspection", "read-only");
    assert.equal(page.url(), node.url);
    assert.equal(await page.evaluate(() => localStorage.length + document.cookie.length), 0);
    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByLabel("Token").waitFor();
    assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  });
});

test("the margin names the majority where one is needed, and a long list of voters fits", () =>
  visit(browser, nodes[0].url, async (page) => {
    const voters = ["e", "d", "c", "b", "a"].map((letter) => `${letter}-node-with-a-long-name`);
    const usage = { acquired: 0, contended: 0, waited_us: 0, lost: 0 };
    const overview = await (await fetch(`${nodes[0].url}api/v1/overview`)).json();
    overview.routing = { route: "all", has_one_primary: true, primary: "cache-1", needs_majority: true };
    overview.locks = { voters, unreachable: [], leader: voters[0], leaderless_ms: 0, table: null, usage };
    overview.verdict = { health: "healthy", may_fail: 1, cause: null, action: null };
    await page.route("**/overview", (route) => route.fulfill({ json: overview }));
    await sees(page, "#judgement", "1 node may fail, and the rest are still a majority.");
    await sees(page, "#locks dd", /^a-node.*and e-node/);
    assert.ok(await page.locator("#locks").evaluate((list) => list.scrollWidth <= list.clientWidth));
  }));

test("a killed node is named, comes first, and there is something to do", () =>
  visit(browser, nodes[0].url, async (page) => {
    await sees(page, "h1", /^Healthy/);
    nodes[2].child.kill("SIGKILL");
    await sees(page, "#members tr:first-child", /cache-3.*down/);
    await sees(page, "h1", /^Degraded.*cache-3/);
    await sees(page, "#judgement", /1 more node may fail.*What to do/);
    await sees(page, "#slots", "16,384 missing an owner");
    await sees(page, "#events", "cache-3 went down.");
    assert.match(await page.title(), /Degraded/);
    await inspect(page, "here");
    await sees(page, "#inspection", /Not every owner.*cache-3unreachable/);
  }));

test("a node that hangs is told with the age of what is shown, and asked one poll at a time", () =>
  visit(browser, nodes[0].url, async (page) => {
    await sees(page, "#members", "cache-1");
    const open = new Set();
    let most = 0;
    page.on("request", (asked) => {
      if (asked.url().endsWith("overview")) most = Math.max(most, open.add(asked).size);
    });
    for (const end of ["requestfinished", "requestfailed"]) page.on(end, (asked) => open.delete(asked));
    nodes[0].child.kill("SIGSTOP");
    await sees(page, "#silence", /cache-1 does not answer\.\s+The data shown is \d+\ss old/);
    await sees(page, "h1", /^Unknown/);
    assert.match(await page.title(), /No answer/);
    nodes[0].child.kill("SIGCONT");
    await page.locator("#silence").waitFor({ state: "hidden" });
    assert.equal(most, 1);
    nodes[0].child.kill("SIGKILL");
    await sees(page, "#silence", "The connection failed");
  }));
