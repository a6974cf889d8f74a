// What a key was: its newest revisions, each of which can be put into the editor.

import { ask, exactFlags, keyPath } from "./api.js";
import { $, button, counted, make } from "./dom.js";
import { asContent, decodeBase64 } from "./encoding.js";
import { timeOf } from "./timestamps.js";

// Returns the revisions, the newest first, with `content` null where the key was deleted.
export async function readPast(key, limit) {
  const answer = await ask("GET", `${keyPath(key)}?history&limit=${limit}`);
  const json = answer.status === 404 ? "[]" : await answer.text();
  const flags = exactFlags(json);
  const revisions = JSON.parse(json).map(({ Index: index, By: by, Entry: entry }) => ({
    index,
    by: by ?? "before",
    content: entry && { ...asContent(decodeBase64(entry.Value)), flags: flags.shift() },
  }));
  return {
    revisions,
    more: answer.headers.has("X-Kvnode-More"),
    oldest: answer.headers.get("X-Kvnode-Oldest-Index"),
  };
}

function revisionRow({ index, by, content }, use) {
  const take = button("Use", () => use(content), "", `Use the value of index ${index}`);
  take.disabled = !content;
  take.title = "Put this value into the editor; it is not saved yet";
  let shown = "deleted";
  if (content) shown = content.bytes ? `${counted(content.bytes.length, "byte")}, binary` : content.text.slice(0, 200);
  return make("li", {}, make("b", { textContent: index }), timeOf(index), make("span", { textContent: by }),
    make("code", { textContent: shown }), take);
}

// `use` takes what the key was at a revision.
export async function loadPast(key, use) {
  if ($("past").dataset.key !== key) { // what is listed belongs to another one
    $("revisions").replaceChildren();
    $("past-note").textContent = "";
  }
  $("past").dataset.key = key;
  try {
    const { revisions, more, oldest } = await readPast(key, 50);
    if ($("past").dataset.key !== key) return; // another one was opened meanwhile
    $("revisions").replaceChildren(...revisions.map((revision) => revisionRow(revision, use)));
    $("past-note").textContent = more ? "There are older ones."
      : Number(oldest) ? `Changes are kept from index ${oldest} on.` : "";
  } catch (error) {
    if ($("past").dataset.key === key) $("past-note").textContent = error.message;
  }
}
