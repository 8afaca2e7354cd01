// The recipes of docs/use/recipes.md. Start `steadfast dev`, and run `node recipes.mjs`.

// The helper

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

const nodes = ["http://127.0.0.1:7301", "http://127.0.0.1:7302", "http://127.0.0.1:7303"];

// Returns the response. After an exception, a write may have been applied.
async function call(method, path, body, more) {
  const headers = { "Idempotency-Key": randomUUID(), "Content-Type": "application/json", ...more };
  for (let attempt = 0; attempt < 60; attempt++) {
    const [node] = nodes;
    const signal = AbortSignal.timeout(path.includes("wait=") ? 40_000 : 6_000);
    const answer = await fetch(node + path, { method, body, headers, signal }).catch(() => null);
    if (answer && (answer.status < 400 || [404, 409, 412].includes(answer.status))) return answer;
    if (answer && ![500, 502, 503, 504].includes(answer.status)) throw new Error(await answer.text());
    if (nodes[0] === node) nodes.push(nodes.shift());    // try this node last from now on
    await sleep(100);
  }
  throw new Error(`no node answers ${method} ${path}`);
}

// Session store

const save = (session, data) =>
  call("PUT", `/v1/kv/session/${encodeURIComponent(session)}?ttl=30m`, JSON.stringify(data));

async function load(session) {
  const words = ["GETEX", `session/${session}`, "EX", 1800];
  const answer = await call("POST", "/v1/command", JSON.stringify(words));
  return JSON.parse((await answer.json()).result);
}

await save("js", { user: "alice" });
console.log(await load("js"), await load("nobody"));    // -> { user: 'alice' } null

// Rate limiter

async function waitForTurn(user) {
  const limit = JSON.stringify({ max: 2, ttl: "60s" });
  const answer = await call("POST", `/v1/incr/rate/${encodeURIComponent(user)}`, limit);
  return answer.ok ? 0 : Number(answer.headers.get("Retry-After"));
}

for (let i = 0; i < 3; i++) console.log((await waitForTurn("js")) > 0);
// -> false
// -> false
// -> true

// Compare-and-swap

async function update(key, change) {
  for (let status = 412; status === 412; ) {
    const old = await call("GET", `/v1/kv/${key}`);
    const absent = old.status === 404;
    const unchanged = absent ? { "If-None-Match": "*" } : { "If-Match": old.headers.get("ETag") };
    ({ status } = await call("PUT", `/v1/kv/${key}`, change(absent ? null : await old.text()), unchanged));
  }
}

await Promise.all([1, 2, 3, 4, 5].map(() => update("stock/js", (old) => `${Number(old) + 1}`)));
console.log(await (await call("GET", "/v1/kv/stock/js")).text());    // -> 5

// Cached pages

async function cached(key, make, ttl = "60s") {
  for (;;) {
    const found = await call("GET", `/v1/kv/${key}?on_miss=lease&wait=5s`);
    if (found.ok) return found.text();
    const lease = found.headers.get("Steadfast-Lease");
    if (!lease) continue;
    const value = await make();
    await call("PUT", `/v1/kv/${key}?ttl=${ttl}`, value, { "If-Match": lease });
    return value;
  }
}

let made = 0;
async function page() {
  made++;
  await sleep(200);
  return "<h1>js</h1>";
}
const pages = await Promise.all(Array.from({ length: 20 }, () => cached("page/js", page)));
console.log(new Set(pages).size, made);     // -> 1 1

// Following a configuration key

async function* follow(key) {
  for (let etag = '""'; ; ) {
    const answer = await call("GET", `/v1/kv/${key}?wait=5s`, undefined, { "If-None-Match": etag });
    etag = answer.headers.get("ETag") ?? '""';
    if (answer.ok) yield answer.text();
  }
}

const colours = follow("config/js");
for (const colour of ["red", "green"]) {
  await call("PUT", "/v1/kv/config/js", colour);
  console.log((await colours.next()).value);
}
// -> red
// -> green

// Service discovery

// Keeps a session alive while `work` runs, and then closes it. The process exits if the session is lost.
async function withSession(work) {
  const { id } = await (await call("POST", "/v1/sessions?ttl=10s")).json();
  let isClosed = false;
  const keeper = setInterval(async () => {
    const answer = await call("POST", `/v1/sessions/${id}/keep-alive`).catch(console.error);
    if (!answer?.ok && !isClosed) throw new Error("the session is lost, with its keys and locks");
  }, 2_000);
  try {
    return await work(id);
  } finally {
    isClosed = true;
    clearInterval(keeper);
    await call("DELETE", `/v1/sessions/${id}`);
  }
}

async function addresses(service) {
  const found = [];
  for (let cursor = ""; ;) {
    const page = await (await call("GET", `/v1/kv?prefix=services/${service}/&values=true${cursor}`)).json();
    found.push(...page.items.map((item) => item.value));
    if (!page.cursor) return found;
    cursor = `&cursor=${page.cursor}`;
  }
}

await withSession(async (session) => {
  await call("PUT", `/v1/kv/services/js/a?session=${session}`, "10.0.0.7:8080");
  console.log(await addresses("js"));    // -> [ '10.0.0.7:8080' ]
});
console.log(await addresses("js"));      // -> []

// A cron job that runs once

const runOnce = (name, period, job) => withSession(async (session) => {
  let grant;
  do grant = await call("POST", `/v1/locks/${name}?session=${session}&wait=30s&keep_place=true`);
  while (grant.status === 202);
  if (!grant.ok) throw new Error(await grant.text());
  const fence = { "Steadfast-Fence": `${name}=${(await grant.json()).fence}` };
  if ((await call("GET", `/v1/kv/done/${name}/${period}`)).status !== 404) return false;
  await job(fence);
  return (await call("PUT", `/v1/kv/done/${name}/${period}?ttl=48h`, "", fence)).ok;
});

const sendInvoices = (fence) => call("POST", "/v1/incr/invoices/js", undefined, fence);
const ran = await Promise.all([1, 2, 3].map(() => runOnce("invoices-js", "2030-01-31", sendInvoices)));
console.log(ran.sort(), await (await call("GET", "/v1/kv/invoices/js")).text());    // -> [ false, false, true ] 1
