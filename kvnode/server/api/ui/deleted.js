// @ts-check
// The "Restore…" list of a folder: the deletes that can be undone, and the keys that are gone.

import { $, counted, element, redraw } from "./dom.js";
import { listFound } from "./keys.js";
import { dateOf } from "./timestamps.js";
import { changesHash, FILTERED, readWithAuthors, writeItem } from "./write-rows.js";
import { describeReach, failureOf, pagesOfChanges } from "./writes.js";

/** @import { Write } from "./writes.js" */

const WRITES_MAX = 1000; // each takes a request
const OFFERS_MAX = 100;
const REDRAW_MS = 300;
const AUTOMATIC = ["expire", "session-end"];

export class DeletedKeys {
  /** @type {Map<string, Write>} The keys that are gone, each with its delete, newest first. */
  #keys = new Map();
  /** @type {Set<string>} The keys whose newest delete was read, including the recreated ones. */
  #seen = new Set();
  /** @type {Write[]} Repetitive deletes, such as finished jobs. Their keys are not listed. */
  #series = [];
  #note = "Reading the history…";
  #prefix;
  #signal;
  #onWritten;

  /**
   * @param {string} prefix
   * @param {AbortSignal} signal Ends the reading and drawing.
   * @param {() => void} onWritten Called after a delete was undone.
   */
  constructor(prefix, signal, onWritten) {
    this.#prefix = prefix;
    this.#signal = signal;
    this.#onWritten = onWritten;
  }

  /** @param {boolean} isReload Whether the earlier list stays until this one is complete. */
  async load(isReload) {
    if (!isReload) this.draw();
    const timer = setInterval(() => isReload || this.draw(), REDRAW_MS);
    try {
      const query = { limit: WRITES_MAX, kind: ["delete", ...AUTOMATIC].join(), fold: true };
      const log = await readWithAuthors(this.#prefix, query, this.#signal);
      const deletes = log.Writes.filter(({ Deleted }) => Deleted);
      for (const write of deletes.filter(({ Folded }) => !Folded)) await this.#readKeys(write);
      this.#series = deletes.filter(({ By, Folded }) => Folded && !By.includes("move"));
      const notes = [
        !this.#keys.size && !this.#series.length && "No deleted keys here.",
        this.#series.length && "The keys of repetitive deletes are not listed.",
        log.next
          ? "Older deletes are not listed; open a subfolder to find them."
          : describeReach(log),
        log.IsFiltered && FILTERED,
      ];
      this.#note = notes.filter(Boolean).join(" ");
    } catch (error) {
      this.#note = failureOf(error).message;
    }
    clearInterval(timer);
    this.draw();
  }

  /** @param {Write} write */
  async #readKeys(write) {
    const { Index, Keys, Names } = write;
    if (Keys === Names.length && Names.every((name) => this.#seen.has(name))) return;
    try {
      for await (const { Changes } of pagesOfChanges(this.#prefix, Index, this.#signal)) {
        for (const { Key, By, New, Current } of Changes) {
          if (New || this.#seen.has(Key)) continue;
          this.#seen.add(Key);
          if (!Current && By !== "move") this.#keys.set(Key, write);
        }
      }
    } catch (error) {
      // After a 410, the write has just left the history.
      if (failureOf(error).status !== 410) throw error;
    }
  }

  /** Shows the keys that match the folder's filter, and offers the deletes that removed them. */
  draw() {
    if (this.#signal.aborted) return;
    const prefix = this.#prefix;
    const filter = element("filter", HTMLInputElement).value.toLowerCase();
    const matches = new Map(
      [...this.#keys].filter(([key]) => key.slice(prefix.length).toLowerCase().includes(filter)),
    );
    const offers = [...new Set(matches.values()), ...this.#series]
      .filter(({ By }) => By.some((cause) => !AUTOMATIC.includes(cause)))
      .slice(0, OFFERS_MAX);
    redraw($("deletes-list"), ...offers.map((write) => writeItem(prefix, write, this.#onWritten)));
    element("deletes-all", HTMLAnchorElement).href = changesHash(prefix, { kind: "delete" });

    const total = counted(this.#keys.size, "deleted key");
    const count = filter ? `${matches.size.toLocaleString()} of ${total} match.` : `${total}.`;
    listFound({
      names: [...matches.keys()],
      /** @param {string} name */
      detailsOf(name) {
        const time = matches.get(name)?.Time;
        return time ? [dateOf(time)] : [];
      },
      note: this.#keys.size ? `${count} ${this.#note}` : this.#note,
    });
  }
}
