// Writes one key. A write names what it replaces, and fails with 412 if something else is there. It keeps all that it
// is not asked to change: the key's TTL, its memcached flags and its session.

import { ApiError } from "./api.js";
import { Attempts } from "./attempts.js";
import { fromWord, toArray, toWord } from "./bytes.js";
import { findSession } from "./ephemeral.js";

/**
 * The arguments are the revision, the value and the TTL. A PUT would reset the flags, and could only guess the
 * deadline. MC.GET returns the flags and the revision in 23 bytes before the value.
 */
const REPLACE_STRING = `
local deadline, flags, isStored = redis.call('PEXPIRETIME', KEYS[1]), 0, false
if deadline == -2 then return 0 end
if redis.call('TYPE', KEYS[1]).ok == 'string' then
  local item, revision = redis.call('MC.GET', KEYS[1])
  flags, revision = struct.unpack('>I4xxI8', item)
  isStored = revision == tonumber(ARGV[1]) and item:sub(24) == ARGV[2]
end
if not isStored then
  local reply = redis.call('MC.SET', KEYS[1], ARGV[2], 'CAS', ARGV[1], 'FLAGS', flags, 'PERSIST')
  if type(reply) ~= 'number' then return 0 end
  if ARGV[3] == 'keep' and 0 < deadline then redis.call('PEXPIREAT', KEYS[1], deadline) end
end
if ARGV[3] == 'none' then redis.call('PERSIST', KEYS[1])
elseif ARGV[3] ~= 'keep' then redis.call('PEXPIRE', KEYS[1], ARGV[3]) end
return 1`;

/** No single command creates a key without its namespace's default TTL. */
const CREATE_WITHOUT_TTL = `
if not redis.call('SET', KEYS[1], ARGV[1], 'NX') then return 0 end
redis.call('PERSIST', KEYS[1])
return 1`;

/** The key's revision would not do: other elements of a busy collection change all the time. */
const IF_SAME_VALUE = `
if redis.call(ARGV[1], KEYS[1], ARGV[2]) ~= ARGV[3] then return 0 end
redis.call(ARGV[4], KEYS[1], unpack(ARGV, 5))
return 1`;

/**
 * The arguments are the revision, the index, the old value if it had no twin, and the new value. An element of a list
 * has no name, so once the list has changed, it is known only by a value that no other element has.
 */
const IF_SAME_PLACE = `
local page = redis.call('ITEMS', KEYS[1], 0, 1)
if not page then return 0 end
if page[2] ~= tonumber(ARGV[1]) then
  if ARGV[3] == '' then return 0 end
  local places = redis.call('LPOS', KEYS[1], ARGV[3]:sub(2), 'COUNT', 2)
  if #places ~= 1 or places[1] ~= tonumber(ARGV[2]) then return 0 end
end
redis.call('LSET', KEYS[1], ARGV[2], ARGV[4])
return 1`;

const conflict = () => new ApiError({ status: 412, code: "precondition-failed", detail: "it has changed" });

/** Throws a script's error as its command would have been refused, since the user has written no script. */
function throwPlainly(error) {
  if (error.code !== "command-failed") throw error;
  const detail = error.message.replace(/^(?:ERR|NOPERM) | script: [\da-f]{40}, on @user_script.*$/g, "");
  throw new ApiError({ ...error, detail, hint: null, ...(error.message.startsWith("NOPERM") && { status: 403 }) });
}

/** A `ttl` is a number of milliseconds, "none", or null for that of the key, or for a new key its namespace's. */
export class KeyWriter {
  #key;
  #attempts;

  /** A dialog keeps one `attempts` for as long as it is open. */
  constructor(key, attempts = new Attempts()) {
    [this.#key, this.#attempts] = [key, attempts];
  }

  get isInDoubt() {
    return this.#attempts.isInDoubt;
  }

  #run(intent, prepare) {
    return this.#attempts.run([this.#key.name, intent], prepare);
  }

  /** Runs the command that `toWords()` returns on behalf of the key's session, if it has one. */
  #update(intent, toWords = () => intent) {
    const prepare = async () => {
      const [session, words] = await Promise.all([findSession(this.#key), toWords()]);
      return (headers) => this.#key.command(words, { session }, headers);
    };
    return this.#run(intent, prepare).catch((error) => {
      // The key has gone with its session.
      throw error.code === "no-such-session" ? conflict() : error;
    });
  }

  /** Commands take no If-Match, but a script runs atomically. */
  async #script(script, ...args) {
    const { body } = await this.#update(["EVAL", script, 1, this.#key.word, ...args]).catch(throwPlainly);
    if (body.result === 0) throw conflict();
  }

  /** The key must not exist. */
  async create(value, ttl) {
    const key = this.#key;
    const put = (headers) =>
      key.request(
        { method: "PUT", headers: { ...headers, "if-none-match": "*" }, body: toArray(value) },
        { ttl: ttl === null ? null : `${ttl}ms` },
      );
    const script = (headers) => key.command(["EVAL", CREATE_WITHOUT_TTL, 1, key.word, toWord(value)], {}, headers);
    const send = ttl === "none" ? script : put;
    const { body } = await this.#run(["create", value, ttl], () => send).catch(throwPlainly);
    if (body.result === 0) throw conflict();
  }

  /** Stores a string in place of this revision. */
  async replace(value, revision, ttl) {
    try {
      await this.#script(REPLACE_STRING, revision, toWord(value), ttl ?? "keep");
    } catch (error) {
      if (error.status !== 403) throw error;
      await this.#replaceWithoutScript(value, revision, ttl);
    }
  }

  /** For a user who may not run scripts. MC.SET takes a TTL only in whole seconds. */
  async #replaceWithoutScript(value, revision, ttl) {
    const key = this.#key;
    const toWords = async () => {
      const item = (await key.query("TYPE", key.word)) === "string" && (await key.query("MC.GET", key.word));
      const flags = item ? new DataView(toArray(fromWord(item)).buffer).getUint32(0) : 0;
      const deadline = await key.query("PEXPIRETIME", key.word);
      const kept = deadline < 0 ? ["PERSIST"] : ["EXAT", Math.ceil(deadline / 1000)];
      const expiry = ttl === null ? kept : ttl === "none" ? ["PERSIST"] : ["EX", Math.ceil(ttl / 1000)];
      return ["MC.SET", key.word, toWord(value), "XX", "CAS", revision, "FLAGS", flags, ...expiry];
    };
    const { body } = await this.#update(["replace", value, revision, ttl], toWords);
    // The reply is the new revision, or else nil or a word.
    if (typeof body.result !== "number") throw conflict();
  }

  /** With a revision of null, whatever is there. */
  delete(revision) {
    const condition = revision === null ? {} : { "if-match": `"${revision}"` };
    const send = (headers) => this.#key.request({ method: "DELETE", headers: { ...headers, ...condition } });
    return this.#run(["delete", revision], () => send);
  }

  /** Changes a collection. The command is given without the key. */
  change([command, ...rest]) {
    return this.#update([command, this.#key.word, ...rest]);
  }

  /** The same if `read`, a command and an element, still returns `expected`. */
  changeIf(read, expected, command) {
    return this.#script(IF_SAME_VALUE, ...read, toWord(expected), ...command);
  }

  /** Replaces the element of a list that was in this row. */
  replaceInList({ revision, index, value: old, hasTwin }, value) {
    return this.#script(IF_SAME_PLACE, revision, index, toWord(hasTwin ? "" : `=${old}`), toWord(value));
  }
}
