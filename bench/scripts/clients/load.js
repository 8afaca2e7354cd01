// What load.py does, with fetch: in Node.js, and in a page that one of the nodes' proxies serves.
//
//     node load.js NAME UNTIL NODE...          page.html?NAME,UNTIL
const words = globalThis.process ? process.argv.slice(2) : location.search.slice(1).split(",");
const [name, until, ...nodes] = [...words, ...(globalThis.process ? [] : [location.origin])];
const say = (...words) => console.log(words.join("\t"));
const isOver = () => Date.now() / 1000 >= until;
let sent = 0;

/** Asks one node after another. Returns nothing where nobody knows whether a write was carried out. */
async function ask(method, target, body, headers) {
  for (;;) {
    const node = nodes[sent % nodes.length];
    sent += 1;
    // Now and then some seconds, so that connections stand idle.
    const pause = sent % 100 ? 50 : ((sent / 100) % 8) * 1000;
    let what, unsent;
    try {
      const answer = await fetch(node + target, { method, body, headers });
      const text = await answer.text();
      if ([200, 201, 404, 412].includes(answer.status)) {
        await new Promise((resolve) => setTimeout(resolve, pause));
        return { status: answer.status, etag: answer.headers.get("ETag"), text };
      }
      what = `${answer.status} ${text.match(/"code":"([^"]*)"/)?.[1] ?? ""}`;
      unsent = answer.status === 503;
    } catch (error) {
      unsent = error.cause?.code === "ECONNREFUSED";
      what = unsent ? "connection refused" : `${error.message}: ${error.cause?.message}`;
    }
    say("failed", Date.now(), node, method, what);
    if (!unsent && method !== "GET") return undefined;
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

async function load() {
  for (let keys = 1; !isOver(); keys++) {
    const key = `${name}/${keys}`;
    let value = 0;
    let etag;
    while (!isOver()) {
      const unchanged = value % 2 ? { "If-Match": etag } : {};
      const stored = await ask("PUT", `/v1/kv/${key}`, String(value + 1), unchanged);
      if (!stored) break;
      value += 1;
      etag = stored.etag;
      const read = await ask("GET", `/v1/kv/${key}`);
      const listed = await ask("GET", `/v1/kv?prefix=${key}&values=true&limit=1`);
      const isThere = read.text === String(value) && listed.text.includes(`"value":"${value}"`);
      if (stored.status === 412 || !isThere) say("broken", key, value, stored.status, read.text, listed.text);
    }
    say("key", key, value);
  }
  say("sent", sent);
}

load();
