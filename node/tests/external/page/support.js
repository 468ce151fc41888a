// Real nodes on free ports of loopback, a proxy in front of one, and a browser that notes what it must never do.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { createRequire } from "node:module";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const { chromium } = createRequire(import.meta.url)(process.env.PLAYWRIGHT_CORE);
const BINARY = process.env.RUMOUR_BINARY;
const PATIENCE_MS = 60_000;

async function freePort(kind) {
  const socket =
    kind === "udp" ? createSocket("udp4").bind(0, "127.0.0.1") : createServer().listen(0, "127.0.0.1");
  await once(socket, "listening");
  const { port } = socket.address();
  await once(socket.close(), "close");
  return port;
}

export class Cluster {
  #folder = mkdtempSync(join(tmpdir(), "rumour-page-"));
  #nodes = [];

  constructor() {
    execFileSync(BINARY, ["keygen", "--out", "cluster.key"], { cwd: this.#folder, stdio: "pipe" });
  }

  file(name, text) {
    writeFileSync(join(this.#folder, name), text, { mode: 0o600 });
    return name;
  }

  /** Starts a node, with the first one as its seed, and waits until it is ready. */
  async start(name, ...flags) {
    const [peers, redis, admin] = await Promise.all(["udp", "tcp", "tcp"].map(freePort));
    const args = ["run", "--name", name, "--key-file", "cluster.key", "--listen", `127.0.0.1:${peers}`];
    args.push("--redis", `127.0.0.1:${redis}`, "--admin", `127.0.0.1:${admin}`, ...flags);
    if (this.#nodes.length) args.push("--seed", `127.0.0.1:${this.#nodes[0].peers}`);
    const child = spawn(BINARY, args, { cwd: this.#folder });
    let log = "";
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (log += text));
    const node = {
      child,
      peers,
      redis,
      admin,
      url: `http://127.0.0.1:${admin}/`,
      ended: once(child, "exit"),
    };
    this.#nodes.push(node);
    const signal = AbortSignal.timeout(PATIENCE_MS);
    while (!(await fetch(`${node.url}readyz`, { signal }).catch(() => null))?.ok) {
      assert.ok(child.exitCode === null && !signal.aborted, `${name} did not get ready:\n${log}`);
      await sleep(100);
    }
    return node;
  }

  async stop() {
    for (const { child } of this.#nodes) child.kill("SIGKILL");
    await Promise.all(this.#nodes.map(({ ended }) => ended));
    rmSync(this.#folder, { recursive: true });
  }
}

/** Sends inline commands to a node's Redis door. */
export async function say(node, commands) {
  const socket = connect(node.redis, "127.0.0.1");
  socket.write([...commands, "QUIT", ""].join("\r\n"));
  await once(socket.resume(), "close");
}

/** Serves a node under a path and nothing beside it. */
export async function behindPrefix(t, node, prefix) {
  const server = createServer((asked, answer) => {
    if (!asked.url.startsWith(prefix)) return answer.writeHead(404).end();
    const path = asked.url.slice(prefix.length - 1);
    request({ host: "127.0.0.1", port: node.admin, path, headers: asked.headers }, (got) =>
      got.pipe(answer.writeHead(got.statusCode, got.headers)),
    )
      .on("error", () => answer.writeHead(502).end())
      .end();
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}${prefix}`;
}

export function launch() {
  return chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic"] });
}

/** Hands the page to `use`, and then fails if it threw, broke its policy, or asked outside of `url`. */
export async function visit(browser, url, use) {
  const page = await browser.newPage();
  page.setDefaultTimeout(PATIENCE_MS);
  const faults = [];
  // The browser asks for an icon by itself.
  const icon = new URL("/favicon.ico", url).href;
  page.on("pageerror", (error) => faults.push(String(error)));
  page.on("request", (asked) => {
    if (!asked.url().startsWith(url) && asked.url() !== icon) faults.push(`asked for ${asked.url()}`);
  });
  await page.exposeFunction("violated", (what) => faults.push(`violated ${what}`));
  await page.addInitScript(() =>
    document.addEventListener("securitypolicyviolation", (event) => window.violated(event.violatedDirective)),
  );
  try {
    const response = await page.goto(url);
    assert.match(response.headers()["content-security-policy"], /default-src 'self'/);
    await use(page);
    assert.deepEqual(faults, []);
  } catch (error) {
    console.error(`The page showed:\n${await page.locator("body").innerText()}\n${faults.join("\n")}`);
    throw error;
  } finally {
    await page.close();
  }
}

/** Waits until an element with this text is visible. */
export function sees(page, selector, hasText) {
  return page.locator(selector, { hasText }).first().waitFor();
}
