// The value and flags being edited, and the actions on them: copy, format and upload.

import { readKeyLimits } from "./api.js";
import { drawCode, languageOf } from "./code-editor.js";
import { $, copyText, counted, toast } from "./dom.js";
import { asContent, formatJson, sameBytes } from "./encoding.js";

export const NO_TEXT = { text: "", lineEnd: "\n", bytes: null };

let lineEnd = "\n"; // the value's line ending, restored on save
let bytes = null; // the value, if it is binary
let editor; // see `startValue`

export const typedValue = () => ({ text: $("value").value, flags: $("flags").value.trim() || "0", lineEnd, bytes });

export const isSameValue = (a, b) => a.flags === b.flags
  && (a.bytes || b.bytes ? sameBytes(a.bytes, b.bytes) : a.text === b.text && a.lineEnd === b.lineEnd);

function labelOf(text) {
  if (bytes) return "Value (binary, shown in hexadecimal)";
  return text.includes("\r") ? "Value (mixed line endings: ␍ marks each carriage return)" : "Value";
}

export function drawValue() {
  const text = $("value").value;
  const language = bytes ? "" : languageOf(editor.openedKey() || $("key").value, text);
  $("value").setMode({ isHexDump: bytes !== null, isReadOnly: bytes !== null || !editor.isWritable() });
  $("value-label").textContent = labelOf(text);
  $("copy").hidden = editor.openedKey() === "" || bytes !== null;
  $("as-text").hidden = !bytes;
  $("format").hidden = language !== "json";
  drawCode(language);
  editor.drawButtons();
}

// Sets the editor's content. This can be undone, unless it switches to another key or to or from a hex dump.
export function putValue(content, isOther = false) {
  if (isOther || bytes || content.bytes) $("value").begin(content.text);
  else $("value").value = content.text;
  $("flags").value = content.flags;
  ({ lineEnd, bytes } = content);
}

export const mayReplace = () => !editor.isDirty() || confirm("Replace your unsaved changes with this value?");

// Loads new content into the editor without saving it, after a confirmation if there are unsaved changes.
export function replaceValue(content) {
  if (!mayReplace()) return false;
  putValue({ flags: typedValue().flags, ...content });
  drawValue();
  $("value").focus();
  return true;
}

function format() {
  try {
    $("value").value = formatJson($("value").value);
    drawValue();
  } catch (error) {
    toast(`Cannot format invalid JSON: ${error.message}`, true);
  }
}

async function upload() {
  const [file] = $("file").files;
  $("file").value = ""; // so that the same file can be chosen again
  if (!file) return;
  const name = editor.openedKey();
  try {
    const { ValueBytes } = await readKeyLimits();
    if (file.size > ValueBytes) throw new Error(`${file.name} is ${counted(file.size, "byte")}; the limit for a value is ${counted(ValueBytes, "byte")} (value_bytes_max).`);
    const content = asContent(new Uint8Array(await file.arrayBuffer()));
    if (editor.openedKey() === name) replaceValue(content); // unless another key has been opened since
  } catch (error) {
    toast(error.message, true);
  }
}

// `around` provides the functions `openedKey`, `isDirty`, `isWritable` and `drawButtons` of `editor.js`.
export function startValue(around) {
  editor = around;
  $("upload").addEventListener("click", () => $("file").click());
  $("file").addEventListener("change", upload);
  $("as-text").addEventListener("click", () => replaceValue(NO_TEXT));
  $("format").addEventListener("click", format);
  $("copy").addEventListener("click", async () => toast(await copyText($("value"))));
}
