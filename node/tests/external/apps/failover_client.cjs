// The JavaScript clients of `failover.py`. Usage: failover_client.cjs ioredis|node-redis KEY sentinel|haproxy PORT...
const { setTimeout: sleep } = require("node:timers/promises");

const [library, key, mode, ...ports] = process.argv.slice(2);
const addresses = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
// Both libraries report broken connections as events too, which an application only logs.
const log = (error) => console.error(`event: ${error}`);

async function connect() {
  if (library === "ioredis") {
    const Redis = require("ioredis");
    const sentinel = { sentinels: addresses, name: "mymaster", failoverDetector: true };
    const client = new Redis(mode === "sentinel" ? sentinel : addresses[0]).on("error", log);
    return (number) => client.rpush(key, number);
  }
  const { createClient, createSentinel } = require("redis");
  const client =
    mode === "sentinel"
      ? createSentinel({ sentinelRootNodes: addresses, name: "mymaster" })
      : createClient({ socket: addresses[0] });
  await client.on("error", log).connect();
  return (number) => client.rPush(key, String(number));
}

async function main() {
  const push = await connect();
  for (let number = 0; ; number++) {
    const outcome = await push(number).then(
      () => "ok",
      (error) => `${error.constructor.name}: ${error.message}`,
    );
    console.log(`${Date.now() / 1000} ${number} ${outcome}`);
    await sleep(50);
  }
}

main();
