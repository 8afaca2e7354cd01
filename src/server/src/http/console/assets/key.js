// Reads one key.

import { request } from "./api.js";
import { fromArray, fromWord, toBase64, toWord } from "./bytes.js";

/** Of a longer string, only the beginning is loaded. */
export const VALUE_BYTES_MAX = 256 * 1024;
const KEY_BYTES_MAX = 1024;
const DOWNLOAD_TIMEOUT_MS = 120_000;

const readBytes = async (response) => fromArray(new Uint8Array(await response.arrayBuffer()));
const deadline = (ttlMs) => (ttlMs === null || ttlMs < 0 ? null : Date.now() + Number(ttlMs));

export class Key {
  constructor(db, name, consistency = null) {
    Object.assign(this, { db, name, consistency });
  }

  /** Empty and very long keys can be reached only by commands, which have no If-Match. */
  get hasUrl() {
    return 0 < this.name.length && this.name.length <= KEY_BYTES_MAX;
  }

  /** Stands for the key in a command. */
  get word() {
    return toWord(this.name);
  }

  command(words, query, headers = {}) {
    return request("/v1/command", {
      method: "POST",
      query: { db: this.db, ...query },
      headers: { "content-type": "application/json", ...headers },
      body: JSON.stringify(words),
    });
  }

  request(options, query, read = readBytes) {
    return request("/v1/kv", { ...options, query: { key64: toBase64(this.name), db: this.db, ...query } }, read);
  }

  /** Runs a command that changes nothing. */
  async query(...words) {
    return (await this.command(words, { consistency: this.consistency })).body.result;
  }

  async exists() {
    return (await this.query("EXISTS", this.word)) === 1;
  }

  /** Returns `{type, shard, revision, expiresAtMs}` and, for a string, `{value, length}`. The type may be none. */
  async read() {
    const { headers, body } = await this.command(["TYPE", this.word], { consistency: this.consistency });
    const found = { type: body.result, shard: headers.get("steadfast-shard"), revision: null, expiresAtMs: null };
    if (found.type === "none") return found;
    if (found.type === "string") return { ...found, ...(await this.#readString()) };
    const [page, ttlMs] = await Promise.all([this.query("ITEMS", this.word, 0, 1), this.query("PTTL", this.word)]);
    return page ? { ...found, revision: String(page[1]), expiresAtMs: deadline(ttlMs) } : { ...found, type: "none" };
  }

  async #readString() {
    const length = await this.query("STRLEN", this.word);
    const beginning = async () => fromWord(await this.query("GETRANGE", this.word, 0, VALUE_BYTES_MAX - 1));
    if (!this.hasUrl)
      return { length, value: await beginning(), expiresAtMs: deadline(await this.query("PTTL", this.word)) };
    const isWhole = length <= VALUE_BYTES_MAX;
    try {
      const { headers, body } = await this.request(
        { method: isWhole ? "GET" : "HEAD" },
        { consistency: this.consistency },
      );
      const version = {
        revision: headers.get("steadfast-revision"),
        expiresAtMs: deadline(headers.get("steadfast-expires-in")),
      };
      return isWhole
        ? { ...version, value: body, length: body.length }
        : { ...version, value: await beginning(), length };
    } catch (error) {
      if (error.status === 404) return { type: "none" };
      throw error;
    }
  }

  async download() {
    const options = { signal: AbortSignal.timeout(DOWNLOAD_TIMEOUT_MS) };
    return (await this.request(options, { consistency: this.consistency }, (response) => response.blob())).body;
  }
}
