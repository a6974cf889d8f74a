// Waits for changes while the page is seen, by a blocking query: it wakes for what is shown alone, where a
// change feed would carry the values of everything whose name begins so.

const RETRY_MS = 3000;
const REFUSED_REST_MS = 60_000; // a node notes each refusal in its log

const sleep = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

export class Follower {
  #running = null;

  stop() {
    this.#running?.abort();
    this.#running = null;
  }

  // `read({ after, signal })` answers once there may be something behind the index `after`, with a new
  // `index`. `tell` gets each answer, and says for how many milliseconds to rest then.
  async start(read, after, tell) {
    this.stop();
    const { signal } = this.#running = new AbortController();
    while (!signal.aborted) {
      try {
        const news = await read({ after, signal });
        if (signal.aborted) return;
        after = news.index;
        await sleep(tell(news) ?? 1000);
      } catch (error) {
        await sleep(error.status === 403 ? REFUSED_REST_MS : RETRY_MS);
      }
    }
  }
}
