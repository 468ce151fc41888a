// The scenarios in JavaScript. Each has three instances of an application, one at each node.
// `run.py` starts one at a time.
const { once } = require("node:events");
const http = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { isDeepStrictEqual } = require("node:util");

const PORTS = process.env.APPS_PORTS.split(" ").map(Number);
const RUN = process.env.APPS_RUN;
const ROUNDS = 200;
const url = (port) => `redis://127.0.0.1:${port}/0`;
const settle = () => Number(process.env.APPS_SETTLE_MS) && sleep(Number(process.env.APPS_SETTLE_MS));
const each = (make) => Promise.all(PORTS.map(make));
const range = (n) => [...Array(n).keys()];

function fail(e) {
  console.log("\nFAILED", String(e?.message ?? e).replace(/\s+/g, " "));
  console.log(e);
  process.exit(1);
}

// Express recognises an error handler by its four parameters.
// eslint-disable-next-line no-unused-vars
const failOnError = (error, request, response, next) => fail(error);

function same(what, got, want) {
  if (!isDeepStrictEqual(got, want))
    throw new Error(`${what}: got ${JSON.stringify(got)}, want ${JSON.stringify(want)}`);
}

async function waitFor(what, done) {
  for (const end = Date.now() + 20000; !(await done()); await sleep(20)) {
    if (Date.now() > end) throw new Error(`${what}: not within 20 s`);
  }
}

async function oneWinner(what, instances, step) {
  let wrong = 0;
  for (const i of range(ROUNDS)) {
    const won = await Promise.all(instances.map((instance) => step(instance, i)));
    if (won.filter(Boolean).length !== 1) wrong++;
  }
  if (wrong) throw new Error(`race: ${what} did not have exactly one winner in ${wrong} of ${ROUNDS} rounds`);
}

const nodeRedis = (port) =>
  require("redis")
    .createClient({ url: url(port) })
    .on("error", fail)
    .connect();
const ioredis = (port, more) =>
  new (require("ioredis").Redis)({ host: "127.0.0.1", port, ...more }).on("error", fail);

// The web servers listen on Unix sockets in the scenario's folder, so they need no ports.
async function serve(server, i) {
  await once(server.listen(`web${i}.sock`), "listening");
  return `web${i}.sock`;
}

async function get(socketPath, path, headers) {
  const [response] = await once(http.get({ socketPath, path, headers }), "response");
  let body = "";
  for await (const part of response) body += part;
  return { status: response.statusCode, headers: response.headers, body };
}

const scenarios = {
  async "express-session"() {
    // This package exports nothing to `require`, and `import` ignores NODE_PATH.
    const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
    const stores = await each(
      async (port) => new RedisStore({ client: await nodeRedis(port), prefix: `${RUN}:` }),
    );
    const webs = await each((_, i) => {
      const app = require("express")();
      app.use(
        require("express-session")({
          store: stores[i],
          secret: RUN,
          resave: false,
          saveUninitialized: false,
          cookie: { maxAge: 60000 },
        }),
      );
      app.get("/count", (req, res) => res.send(String((req.session.n = (req.session.n ?? 0) + 1))));
      app.get("/look", (req, res) => res.send(String(req.session.n)));
      app.get("/logout", (req, res) => req.session.destroy(() => res.send("bye")));
      app.use(failOnError);
      return serve(http.createServer(app), i);
    });
    const cookie = (await get(webs[0], "/count")).headers["set-cookie"][0].split(";")[0];
    for (let n = 2; n <= 30; n++) {
      await settle();
      same(
        "requests counted in the session",
        (await get(webs[(n - 1) % 3], "/count", { cookie })).body,
        String(n),
      );
    }
    await settle();
    same("session after a touch", (await get(webs[0], "/look", { cookie })).body, "30");
    same("sessions in the store", await stores[1].length(), 1);
    await get(webs[1], "/logout", { cookie });
    await settle();
    same("session after logout", (await get(webs[2], "/look", { cookie })).body, "undefined");
  },

  async "rate-limiter-flexible"() {
    const { RateLimiterRedis } = require("rate-limiter-flexible");
    const limiters = (points) =>
      each(
        (port) =>
          new RateLimiterRedis({ storeClient: ioredis(port), points, duration: 60, keyPrefix: RUN + points }),
      );
    const allowed = (limiter, key) =>
      limiter.consume(key).then(
        () => true,
        (e) => (e instanceof Error ? Promise.reject(e) : false),
      );
    const five = await limiters(5);
    for (const i of range(7)) {
      same(`request ${i + 1} of 5 allowed`, await allowed(five[i % 3], "ada"), i < 5);
      await settle();
    }
    same("consumed", (await five[1].get("ada")).consumedPoints, 7);
    await five[2].delete("ada");
    await settle();
    same("allowed after delete", await allowed(five[0], "ada"), true);
    await oneWinner("a limit of 1", await limiters(1), allowed);
  },

  async "rate-limit-redis"() {
    const { RedisStore } = require("rate-limit-redis");
    const webs = await each(async (port, i) => {
      const client = await nodeRedis(port);
      const app = require("express")();
      app.use(
        require("express-rate-limit").rateLimit({
          windowMs: 60000,
          limit: (req) => Number(req.query.limit),
          keyGenerator: (req) => req.query.user,
          validate: false,
          store: new RedisStore({ prefix: `${RUN}:`, sendCommand: (...args) => client.sendCommand(args) }),
        }),
      );
      app.get("/", (_, res) => res.send("hello"));
      app.use(failOnError);
      return serve(http.createServer(app), i);
    });
    for (const i of range(7)) {
      same(
        `status of request ${i + 1} of 5`,
        (await get(webs[i % 3], "/?user=ada&limit=5")).status,
        i < 5 ? 200 : 429,
      );
      await settle();
    }
    await oneWinner(
      "a limit of 1",
      webs,
      async (web, i) => (await get(web, `/?user=u${i}&limit=1`)).status === 200,
    );
  },

  async redlock() {
    const Redlock = require("redlock").default;
    const [a, b, c] = await each((port) =>
      new Redlock([ioredis(port)], { retryCount: 0 }).on(
        "error",
        (e) => e.name === "ResourceLockedError" || fail(e),
      ),
    );
    const take = (redlock, ...names) =>
      redlock
        .acquire(
          names.map((n) => `${RUN}:${n}`),
          30000,
        )
        .catch(() => null);
    let lock = await take(a, "from", "to");
    same("acquired", Boolean(lock), true);
    await settle();
    same("acquired while held", Boolean(await take(b, "to")), false);
    lock = await lock.extend(60000);
    await lock.release();
    await settle();
    same("acquired after release", Boolean(await take(c, "to")), true);
    await oneWinner("acquire", [a, b, c], take);
  },

  async "cache-manager"() {
    const { createKeyv } = require("@keyv/redis");
    const [a, b, c] = await each((port) =>
      require("cache-manager").createCache({
        stores: [createKeyv(url(port), { namespace: RUN, throwOnErrors: true }).on("error", fail)],
      }),
    );
    same("wrap computes", await a.wrap("k", () => ({ n: 1 }), 60000), { n: 1 });
    await a.mset([
      { key: "x", value: 1, ttl: 60000 },
      { key: "y", value: 2, ttl: 60000 },
      { key: "brief", value: 3, ttl: 200 },
    ]);
    await settle();
    same("wrap finds", await b.wrap("k", () => ({ n: 2 }), 60000), { n: 1 });
    same("mget", await c.mget(["x", "y"]), [1, 2]);
    await b.del("x");
    await sleep(300);
    same("deleted and expired", [(await c.get("x")) ?? null, (await c.get("brief")) ?? null], [null, null]);
    await c.clear();
    await settle();
    same("after clear", (await a.get("y")) ?? null, null);
  },

  async "socket.io"() {
    const { createAdapter } = require("@socket.io/redis-adapter");
    const received = PORTS.map(() => []);
    const servers = await each(async (port, i) => {
      const web = http.createServer();
      const io = new (require("socket.io").Server)(web, {
        adapter: createAdapter(await nodeRedis(port), await nodeRedis(port), { key: RUN }),
      });
      io.on("connection", (socket) => i > 0 && socket.join("room"));
      const path = await serve(web, i);
      const agent = Object.assign(new http.Agent(), {
        createConnection: () => require("node:net").connect(path),
      });
      const client = require("socket.io-client").io("http://web.invalid", {
        agent,
        transports: ["websocket"],
        forceNew: true,
      });
      client
        .on("news", (n) => received[i].push(n))
        .on("who", (answer) => answer(i))
        .on("connect_error", fail);
      await once(client, "connect");
      return io;
    });
    await sleep(300);
    for (const n of range(20)) servers[0].to("room").emit("news", n);
    await waitFor("news in the room", () => received[1].length >= 20 && received[2].length >= 20);
    same("news, in order", received, [[], range(20), range(20)]);
    same("sockets of all servers", (await servers[1].fetchSockets()).length, 3);
    same("answers of all clients", (await servers[2].timeout(5000).emitWithAck("who")).sort(), [0, 1, 2]);
  },

  async bullmq() {
    const { Queue, QueueEvents, Worker } = require("bullmq");
    const at = (i) => ({ connection: ioredis(PORTS[i], { maxRetriesPerRequest: null }) });
    const queue = new Queue(RUN, at(0)).on("error", fail);
    const ran = [];
    const jobs = [await queue.add("square", { n: 0 })];
    const events = new QueueEvents(RUN, at(0)).on("error", fail);
    await events.waitUntilReady();
    for (const i of [1, 2]) {
      new Worker(
        RUN,
        async (job) => {
          if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("once more");
          ran.push(job.data.n);
          return job.data.n ** 2;
        },
        at(i),
      ).on("error", fail);
    }
    for (let n = 1; n < 28; n++) jobs.push(await queue.add("square", { n }));
    jobs.push(
      await queue.add("square", { n: 28 }, { delay: 300 }),
      await queue.add("flaky", { n: 29 }, { attempts: 2 }),
    );
    events.setMaxListeners(0);
    queue.setMaxListeners(0);
    same(
      "results",
      await Promise.all(jobs.map((job) => job.waitUntilFinished(events, 20000))),
      range(30).map((n) => n * n),
    );
    await settle();
    same("completed", await queue.getCompletedCount(), 30);
    same(
      "race: jobs that ran",
      ran.sort((x, y) => x - y),
      range(30),
    );
  },
};

process.on("unhandledRejection", fail).on("uncaughtException", fail);
scenarios[process.argv[2]]().then(() => {
  console.log("PASSED");
  process.exit(0);
}, fail);
