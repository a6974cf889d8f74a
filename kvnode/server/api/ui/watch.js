// Watches for changes with blocking queries. A blocking query returns only the displayed data, whereas the
// change feed would send the values of all keys with the same prefix.

const RETRY_MS = 3000;
const DENIED_RETRY_MS = 60_000; // delay after a 403, because the node logs every denied request

const sleep = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

export class Watcher {
  #running = null;

  stop() {
    this.#running?.abort();
    this.#running = null;
  }

  // `read({ after, signal })` blocks until the data may have changed since the index `after`, and returns a
  // result with the new `index`. `notify` receives each result and may return the delay before the next query, in
  // milliseconds.
  async start(read, after, notify) {
    this.stop();
    const { signal } = this.#running = new AbortController();
    while (!signal.aborted) {
      try {
        const news = await read({ after, signal });
        if (signal.aborted) return;
        after = news.index;
        await sleep(notify(news) ?? 1000);
      } catch (error) {
        await sleep(error.status === 403 ? DENIED_RETRY_MS : RETRY_MS);
      }
    }
  }
}
