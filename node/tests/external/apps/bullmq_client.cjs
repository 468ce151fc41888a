// The producers and workers of `../firewall/bullmq.py`. Usage: bullmq_client.cjs SENTINEL_PORT...
// Prints a line of JSON for each event. After SIGTERM it adds no more jobs, and exits once the queue is empty.
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const PRODUCERS = 3;
const WORKERS = 2;
const connection = {
  sentinels: process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) })),
  name: "mymaster",
  failoverDetector: true,
  // A paused node accepts connections, but never replies.
  sentinelCommandTimeout: 2000,
};

const print = (event) => console.log(JSON.stringify(event));
const log = (error) => console.error(`${new Date().toISOString()} ${error}`);
let nextNumber = 0;
let isStopping = false;

function openQueue() {
  return new Queue("jobs", { connection: { ...connection, commandTimeout: 5000 } }).on("error", log);
}

async function produce(queue) {
  while (!isStopping) {
    const number = nextNumber++;
    try {
      // A completed job is removed, so a stray copy of its ID shows as a job without data.
      await queue.add(`job-${number}`, { number }, { removeOnComplete: true });
      print({ added: number });
    } catch (error) {
      log(error);
      print({ unconfirmed: number });
    }
    await sleep(250);
  }
}

async function work({ id, name, data }) {
  print({ ran: { id, name, data } });
  await sleep(100);
}

async function main() {
  process.on("SIGTERM", () => (isStopping = true));
  // A job whose delivery was lost returns to the queue soon, however often that happens.
  const recovery = { lockDuration: 10000, stalledInterval: 5000, maxStalledCount: 100 };
  for (let worker = 0; worker < WORKERS; worker++) {
    new Worker("jobs", work, { connection, concurrency: 2, ...recovery }).on("error", log);
  }

  const queues = Array.from({ length: PRODUCERS }, openQueue);
  await Promise.all(queues.map(produce));
  while ((await queues[0].getJobCountByTypes("waiting", "active").catch(log)) !== 0) {
    await sleep(500);
  }
  process.exit(0);
}

main();
