// ioredis's cluster client. ../cluster_clients.py says what it must do.
const { Cluster, Command } = require("ioredis");
const { CLUSTER_NODES, hear, serve } = require("./checks");

const redis = new Cluster(CLUSTER_NODES);

async function onMasters(ask) {
  if (redis.status !== "ready") await redis.ping();
  return (await Promise.all(redis.nodes("master").map(ask))).flat();
}

/** ioredis refuses a pipeline with keys of several masters. */
async function pipeline(...keys) {
  const replies = new Map();
  await onMasters(async ({ options: { host, port } }) => {
    const own = keys.filter((key) => redis.slots[new Command("incr", [key]).getSlot()][0] === `${host}:${port}`);
    const results = await redis.pipeline(own.map((key) => ["incr", key])).exec();
    results.forEach(([error, value], i) => replies.set(own[i], error ?? value));
  });
  return keys.map((key) => replies.get(key));
}

async function scan(master) {
  return (await master.scanStream().toArray()).flat();
}

async function subscribe(channel) {
  // Without this option, ioredis sends SSUBSCRIBE to an arbitrary node.
  const subscriber = new Cluster(CLUSTER_NODES, { shardedSubscribers: true });
  await new Promise((resolve) => subscriber.once("ready", resolve));
  await subscriber.on("smessage", (_, text) => hear(text)).ssubscribe(channel);
}

function watch(channel) {
  return onMasters((master) => master.duplicate().on("message", (_, key) => hear(key)).subscribe(channel));
}

serve({
  set: (key, value) => redis.set(key, value),
  get: (key) => redis.get(key),
  pipeline,
  count: async () => (await onMasters((master) => master.dbsize())).reduce((a, b) => a + b),
  keys: () => onMasters((master) => master.keys("*")),
  scan: () => onMasters(scan),
  flush: () => onMasters((master) => master.flushall()),
  subscribe,
  publish: (channel, text) => redis.spublish(channel, text),
  watch,
});
