// @ts-check
// Loads a page whose files may come from several nodes. The URLs of the files contain their
// version, so during a rolling upgrade some nodes respond with 404. This module imports nothing.
// Until the main module runs, or if it cannot be loaded itself, the page shows `#loading`.

const ATTEMPTS_MAX = 20;
const RETRY_MS = 50; // grows with each attempt

/**
 * Fetches a file into the browser's cache, because a failed import cannot be repeated.
 * @param {string} name
 */
async function prefetch(name) {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt += 1) {
    const response = await fetch(new URL(name, import.meta.url));
    await response.blob();
    if (response.ok) return;
    await new Promise((resolve) => setTimeout(resolve, attempt * RETRY_MS));
  }
  throw new Error(`${name} was not found on any node`);
}

/**
 * Loads a style sheet again, because the first attempt may have failed.
 * @param {Element} link
 */
async function reload(link) {
  await new Promise((onload, onerror) => {
    link.after(Object.assign(link.cloneNode(), { onload, onerror }));
  });
  link.remove();
}

const { main, files = "" } = document.querySelector("script")?.dataset ?? {};
await Promise.all(files.split(" ").map(prefetch));
await Promise.all([...document.querySelectorAll("link[rel=stylesheet]")].map(reload));
await import(`./${main}`);

export {};
