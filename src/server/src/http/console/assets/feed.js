// Data that is loaded again and again, but only while its page is open and its tab is visible.

import { ApiError } from "./api.js";

export const POLL_MS = 2000;

/** Calls `work` after `ms`, or as soon after that as the tab is visible, unless `signal` aborts first. */
export function later(ms, signal, work) {
  const run = () => {
    if (signal.aborted) return;
    if (document.hidden) document.addEventListener("visibilitychange", run, { once: true, signal });
    else work();
  };
  return setTimeout(run, ms);
}

export class Feed {
  /** The last result, which a failure leaves in place, and when it came. */
  data;
  atMs;
  /** Why the last attempt failed, if it did. */
  error = null;
  isLoading = false;
  /** Resolves when the first attempt has ended. */
  settled;

  #load;
  #everyMs;
  #timer;
  #attempt = 0;
  #events = new EventTarget();

  /**
   * `load(previous, publish)` returns the data, and may publish a part of it earlier. `everyMs` is the pause between
   * loads, or a function of the data. With null, only failures are repeated.
   */
  constructor(signal, load, { everyMs = POLL_MS } = {}) {
    this.signal = signal;
    this.#load = load;
    this.#everyMs = typeof everyMs === "function" ? everyMs : () => everyMs;
    this.settled = this.refresh();
  }

  subscribe(listener, signal = this.signal) {
    this.#events.addEventListener("change", listener, { signal });
  }

  /** Loads now. The result of a load that is under way is dropped. */
  async refresh() {
    clearTimeout(this.#timer);
    const attempt = ++this.#attempt;
    const isCurrent = () => attempt === this.#attempt && !this.signal.aborted;
    const update = (fields) => {
      if (!isCurrent()) return;
      Object.assign(this, fields);
      this.#events.dispatchEvent(new Event("change"));
    };
    const publish = (data) => update({ data, atMs: Date.now(), error: null });
    this.isLoading = true;
    try {
      update({ data: await this.#load(this.data, publish), atMs: Date.now(), error: null, isLoading: false });
    } catch (error) {
      if (!(error instanceof ApiError)) reportError(error);
      update({ error, isLoading: false });
    }
    if (!isCurrent()) return;
    // A refusal would only be refused again, and fill the audit log.
    if ([400, 401, 403].includes(this.error?.status)) return;
    const pauseMs = this.error ? POLL_MS : this.#everyMs(this.data);
    if (pauseMs !== null) this.#timer = later(pauseMs, this.signal, () => isCurrent() && this.refresh());
  }
}
