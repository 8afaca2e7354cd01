// node-redis's cluster client. ../cluster_clients.py says what it must do.
const { createCluster } = require("redis");
const { CLUSTER_NODES, hear, serve } = require("./checks");

const redis = createCluster({ rootNodes: CLUSTER_NODES.map((socket) => ({ socket })) });
// Without a listener, a lost connection ends the process.
redis.on("error", console.error);

async function onMasters(ask) {
  return (await Promise.all(redis.masters.map(async (master) => ask(await redis.nodeClient(master))))).flat();
}

async function scan(master) {
  const keys = [];
  for await (const page of master.scanIterator()) keys.push(...page);
  return keys;
}

async function watch(channel) {
  await onMasters(async (master) => (await master.duplicate().on("error", console.error).connect()).subscribe(channel, hear));
}

redis.connect().then(() =>
  serve({
    set: (key, value) => redis.set(key, value),
    get: (key) => redis.get(key),
    // node-redis pipelines the commands of one tick.
    pipeline: (...keys) => Promise.all(keys.map((key) => redis.incr(key))),
    count: async () => (await onMasters((master) => master.dbSize())).reduce((a, b) => a + b),
    keys: () => onMasters((master) => master.keys("*")),
    scan: () => onMasters(scan),
    flush: () => onMasters((master) => master.flushAll()),
    subscribe: (channel) => redis.sSubscribe(channel, hear),
    publish: (channel, text) => redis.sPublish(channel, text),
    watch,
  }),
);
