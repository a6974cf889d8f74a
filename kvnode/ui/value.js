// What is edited: a text or bytes, and the flags. It is shown, copied, laid out anew, and read from a file.

import { drawCode, languageOf } from "./code-editor.js";
import { $, toast } from "./dom.js";
import { asContent, formatJson, sameBytes } from "./encoding.js";

export const NO_TEXT = { text: "", lineEnd: "\n", bytes: null };

let lineEnd = "\n"; // of the text
let bytes = null; // what is held when it is no text
let editor; // see `startValue`

export const typedValue = () => ({ text: $("value").value, flags: $("flags").value.trim() || "0", lineEnd, bytes });

export const isSameValue = (a, b) => a.flags === b.flags
  && (a.bytes || b.bytes ? sameBytes(a.bytes, b.bytes) : a.text === b.text && a.lineEnd === b.lineEnd);

function labelOf(text) {
  if (bytes) return "Value (no text: shown in hexadecimal)";
  return text.includes("\r") ? "Value (line ends are mixed: ␍ marks each carriage return)" : "Value";
}

export function drawValue() {
  const text = $("value").value;
  const language = bytes ? "" : languageOf(editor.openedKey() || $("key").value, text);
  $("value").readOnly = bytes !== null;
  $("value-label").textContent = labelOf(text);
  $("copy").hidden = editor.openedKey() === "" || bytes !== null;
  $("as-text").hidden = !bytes;
  $("format").hidden = language !== "json";
  drawCode(language);
  editor.drawButtons();
}

// What was there can be undone, except where the text was, or is, that of another key or a picture of bytes.
export function putValue(content, isOther = false) {
  if (isOther || bytes || content.bytes) $("value").begin(content.text);
  else $("value").value = content.text;
  $("flags").value = content.flags;
  ({ lineEnd, bytes } = content);
}

// Puts something else into the editor; it is not saved yet.
export function replaceValue(content) {
  if (editor.isDirty() && !confirm("Replace the unsaved text by this value?")) return;
  putValue({ flags: typedValue().flags, ...content });
  drawValue();
  $("value").focus();
}

async function copy() {
  try {
    await navigator.clipboard.writeText($("value").value);
  } catch { // without HTTPS a browser has no clipboard for pages, but an old command
    $("value").select();
    if (!document.execCommand("copy")) {
      toast("This browser lets pages copy only over HTTPS. The text is selected: copy it with Ctrl+C.", true);
      return;
    }
  }
  toast("Copied.");
}

function format() {
  try {
    $("value").value = formatJson($("value").value);
    drawValue();
  } catch (error) {
    toast(`This is not JSON: ${error.message}`, true);
  }
}

async function upload() {
  const [file] = $("file").files;
  $("file").value = ""; // so that the same file can be chosen again
  if (!file) return;
  const name = editor.openedKey();
  try {
    const content = asContent(new Uint8Array(await file.arrayBuffer()));
    if (editor.openedKey() === name) replaceValue(content); // else another one was opened meanwhile
  } catch (error) {
    toast(error.message, true);
  }
}

// `around` is the editor around the value: its functions `openedKey`, `isDirty` and `drawButtons`.
export function startValue(around) {
  editor = around;
  $("upload").addEventListener("click", () => $("file").click());
  $("file").addEventListener("change", upload);
  $("as-text").addEventListener("click", () => replaceValue(NO_TEXT));
  $("format").addEventListener("click", format);
  $("copy").addEventListener("click", copy);
}
