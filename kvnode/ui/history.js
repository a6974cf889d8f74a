// The history of a key: its latest revisions, each of which can be loaded into the editor.

import { apiRequest, exactFlags, keyPath } from "./api.js";
import { $, button, counted, make } from "./dom.js";
import { asContent, decodeBase64 } from "./encoding.js";
import { timeOf } from "./timestamps.js";

// Returns a key's revisions, newest first. `content` is null for a delete.
export async function readHistory(key, limit) {
  const response = await apiRequest("GET", `${keyPath(key)}?history&limit=${limit}`);
  const json = response.status === 404 ? "[]" : await response.text();
  const flags = exactFlags(json);
  const revisions = JSON.parse(json).map(({ Index: index, By: by, Entry: entry }) => ({
    index,
    by: by ?? "before",
    content: entry && { ...asContent(decodeBase64(entry.Value)), flags: flags.shift() },
  }));
  return {
    revisions,
    more: response.headers.has("X-Kvnode-More"),
    oldest: response.headers.get("X-Kvnode-Oldest-Index"),
  };
}

function revisionRow({ index, by, content }, use) {
  const take = button("Load", () => use(content), "", `Load the value at index ${index}`);
  take.disabled = !content;
  take.title = "Load this value into the editor without saving it";
  let shown = "deleted";
  if (content) shown = content.bytes ? `${counted(content.bytes.length, "byte")}, binary` : content.text.slice(0, 200);
  return make("li", {}, make("b", { textContent: index }), timeOf(index), make("span", { textContent: by }),
    make("code", { textContent: shown }), take);
}

// Shows a key's history. `use` is called with the content of the revision that the user selects.
export async function loadHistory(key, use) {
  if ($("past").dataset.key !== key) { // the list still shows another key
    $("revisions").replaceChildren();
    $("past-note").textContent = "";
  }
  $("past").dataset.key = key;
  try {
    const { revisions, more, oldest } = await readHistory(key, 50);
    if ($("past").dataset.key !== key) return; // another key has been opened since
    $("revisions").replaceChildren(...revisions.map((revision) => revisionRow(revision, use)));
    $("past-note").textContent = more ? "Older revisions are not shown."
      : Number(oldest) ? `The retained history starts at index ${oldest}.` : "";
  } catch (error) {
    if ($("past").dataset.key === key) $("past-note").textContent = error.message;
  }
}
