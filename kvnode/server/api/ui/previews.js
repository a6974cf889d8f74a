// The size, modification time and first bytes of the keys that are scrolled into view. The node truncates the
// values, so large ones are never downloaded for the list.

import { getJson } from "./api.js";
import { $, make, sizeOf } from "./dom.js";
import { decodeBase64 } from "./encoding.js";
import { MASK, readMarks } from "./sensitive.js";
import { timeOf } from "./timestamps.js";

const KEYS_MAX = 200; // per request
const DELAY_MS = 60; // batches the rows of one scroll gesture
const PREFERENCE = "kvnode-hide-values";

const known = new Map(); // previews by key; null for a key that does not exist
const current = new Set(); // the keys whose previews were requested since the last change
let timer;

function textOf({ Preview, Size }) {
  const bytes = decodeBase64(Preview);
  try { // `stream` tolerates a character that the truncation has split
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes, { stream: bytes.length < Size });
    if (!/[\u0000-\u0008\u000e-\u001f]/.test(text)) return text.replace(/\s+/g, " ") + (bytes.length < Size ? "…" : "");
  } catch { /* not UTF-8 */ }
  return "(binary)";
}

// Returns the elements that follow a key's name in the list.
export function previewOf(key) {
  const preview = known.get(key);
  if (!preview) return [];
  return [
    make("span", { className: "preview" }, preview.Locked ? make("span", { className: "tag" }, "locked") : "", $("values").checked ? preview.isMasked ? MASK : textOf(preview) : ""),
    make("span", { className: "size" }, preview.isMasked ? "" : sizeOf(preview.Size)),
    timeOf(preview.ModifyIndex),
  ];
}

function keysInView() {
  const list = $("keys").getBoundingClientRect();
  const [top, bottom] = [Math.max(list.top, 0) - 100, Math.min(list.bottom, innerHeight) + 100];
  return [...$("keys").querySelectorAll("a[data-key]")].filter((row) => {
    const box = row.getBoundingClientRect();
    return box.height && box.bottom > top && box.top < bottom;
  }).map(({ dataset }) => dataset.key);
}

// Returns the current `ModifyIndex` of each of these keys that exists.
export async function readIndexes(keys) {
  const indexes = new Map();
  for (let at = 0; at < keys.length; at += KEYS_MAX) {
    for (const { Key, ModifyIndex } of await getJson("api/previews", keys.slice(at, at + KEYS_MAX))) indexes.set(Key, ModifyIndex);
  }
  return indexes;
}

let whenLoaded; // see `startPreviews`

async function load() {
  const keys = keysInView().filter((key) => !current.has(key)).slice(0, KEYS_MAX);
  if (!keys.length) return;
  for (const key of keys) current.add(key);
  const previews = await getJson("api/previews", keys).catch(() => []); // the list reports its own failures
  const isSensitive = await readMarks();
  for (const key of known.keys()) if (!current.has(key)) known.delete(key); // out of view, and possibly erased
  for (const key of keys) known.set(key, null);
  for (const preview of previews) known.set(preview.Key, { ...preview, isMasked: isSensitive(preview.Key) });
  whenLoaded();
}

export function loadPreviews() {
  clearTimeout(timer);
  timer = setTimeout(load, DELAY_MS);
}

// Reloads the previews because keys have changed. `forget` also drops the old ones in the meantime.
export function refreshPreviews(forget = false) {
  current.clear();
  if (forget) known.clear();
  loadPreviews();
}

// `loaded` redraws the list.
export function startPreviews(loaded) {
  whenLoaded = loaded;
  $("values").checked = !localStorage.getItem(PREFERENCE);
  $("values").addEventListener("change", () => {
    localStorage.setItem(PREFERENCE, $("values").checked ? "" : "1");
    loaded();
  });
  document.addEventListener("scroll", loadPreviews, true);
  window.addEventListener("resize", loadPreviews);
}
