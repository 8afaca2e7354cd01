// The writes of one dialog. One whose response was lost is sent again as it was, with the same idempotency key, so that
// it applies once and the user learns how the first attempt ended.

/** `crypto.randomUUID` exists only over HTTPS and on localhost. */
const newIdempotencyKey = () => `console-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;

export class Attempts {
  /** The writes whose outcome is unknown, by their intent. */
  #inDoubt = new Map();

  /** Whether an attempt may have taken effect, whatever has become of the later ones. */
  get isInDoubt() {
    return 0 < this.#inDoubt.size;
  }

  /**
   * `intent` is plain data that tells one write from another. `prepare()` reads what the write needs, and returns
   * `send(headers)`.
   */
  async run(intent, prepare) {
    const id = JSON.stringify(intent);
    const write = this.#inDoubt.get(id) ?? { send: await prepare(), idempotencyKey: newIdempotencyKey() };
    try {
      const response = await write.send({ "idempotency-key": write.idempotencyKey }).catch((error) => {
        // A cluster that has no room for the record must still let keys be changed and deleted.
        if (error.code === "idempotency-full") return write.send({});
        throw error;
      });
      this.#inDoubt.delete(id);
      return response;
    } catch (error) {
      if (error.outcome === "unknown") this.#inDoubt.set(id, write);
      throw error;
    }
  }
}
