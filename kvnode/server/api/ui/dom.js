// @ts-check
// Rendering with Preact, DOM helpers and toast notifications.

import { h, render, useState } from "./preact.min.js";

/** @type {(id: string) => HTMLElement} */
export const $ = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * Like `$`, but checks the element's class, so that its properties are typed.
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 * @returns {T}
 */
export function element(id, type) {
  const node = $(id);
  if (!(node instanceof type)) throw new TypeError(`#${id} is not an ${type.name}`);
  return node;
}

/**
 * Describes an element or a component for `redraw`. Strings become text, never markup. Give each
 * item of a list a `key`, so that its focus, selection and state stay with its data.
 * @type {(type: string | Function, properties?: object, ...children: unknown[]) => object}
 */
export const make = h;

/**
 * Updates the children of an element. Nothing else may change them.
 * @type {(element: Element, ...children: unknown[]) => void}
 */
export const redraw = (element, ...children) => render(children, element);

/**
 * A `details` element that calls `content` only while it is open.
 * @param {{ summary: unknown, content: () => unknown, startsOpen?: boolean }} properties
 */
export function Disclosure({ summary, content, startsOpen = false }) {
  const [open, setOpen] = useState(startsOpen);
  const onToggle = (/** @type {ToggleEvent} */ { newState }) => setOpen(newState === "open");
  return make("details", { open, onToggle }, make("summary", {}, summary), open && content());
}

/**
 * `label` is the accessible name, which distinguishes buttons with the same text.
 * @type {(text: string, act: Function, className?: string, label?: string, more?: {}) => object}
 */
export const button = (text, act, className = "", label = text, more = {}) =>
  make("button", { type: "button", className, ariaLabel: label, onClick: act, ...more }, text);

/** @param {Event} event */
function ignore(event) {
  event.preventDefault();
  event.stopPropagation();
}

/**
 * Ignores the second click of a double click, and a held Enter key: by then, the button may stand
 * for another action. Enter above a form's empty main text moves there, instead of saving it.
 * @param {Event & { detail?: number, key?: string, repeat?: boolean }} event
 */
function preventAccident(event) {
  const { detail = 0, key, repeat, target } = event;
  if (!(target instanceof Element)) return;
  if (detail > 1 && target.closest("button, .button")) ignore(event);
  if (key !== "Enter") return;
  if (repeat && target.closest("button, .button, input")) ignore(event);
  if (!(target instanceof HTMLInputElement)) return;
  /** @type {HTMLTextAreaElement | null | undefined} */
  const text = target.form?.querySelector("textarea:enabled, code-editor");
  if (
    text?.value === "" &&
    target.compareDocumentPosition(text) & Node.DOCUMENT_POSITION_FOLLOWING
  ) {
    ignore(event);
    text.focus();
  }
}
for (const type of ["click", "keydown"]) window.addEventListener(type, preventAccident, true);

/** @type {(number: number, thing: string) => string} */
export const counted = (number, thing) =>
  `${number.toLocaleString()} ${thing}${number === 1 ? "" : "s"}`;

/** @param {number} bytes */
export function sizeOf(bytes) {
  if (bytes < 1024) return `${bytes} B`;
  return bytes < 1024 ** 2
    ? `${(bytes / 1024).toFixed(1)} KiB`
    : `${(bytes / 1024 ** 2).toFixed(1)} MiB`;
}

let timer = 0;

/** @param {string} text */
export function toast(text, bad = false) {
  const element = $("toast");
  element.textContent = text;
  element.className = bad ? "bad" : "";
  element.hidden = false;
  clearTimeout(timer);
  timer = setTimeout(
    () => {
      element.hidden = true;
    },
    Math.max(bad ? 8000 : 2500, text.length * 80),
  );
}

/** Reports that the user has changed data, which reloads everything on the screen. */
export const changed = () => window.dispatchEvent(new Event("kvnode-changed"));

/**
 * Runs `request` after a confirmation, and reports `done` or else the message that it returns.
 * @type {(question: string, request: () => Promise<unknown>, done?: string) => Promise<void>}
 */
export async function perform(question, request, done) {
  if (!confirm(question)) return;
  try {
    const result = await request();
    toast(done ?? String(result));
  } catch (error) {
    toast(/** @type {Error} */ (error).message, true);
  }
  changed();
}

/**
 * Copies the value of a field to the clipboard, and returns a message for the user.
 * @param {HTMLInputElement} field
 */
export async function copyText(field) {
  try {
    await navigator.clipboard.writeText(field.value);
  } catch {
    // the Clipboard API requires HTTPS
    field.select();
    if (!document.execCommand("copy")) {
      return "Copying requires HTTPS in this browser. The text is selected; press Ctrl+C.";
    }
  }
  return "Copied.";
}

/** @type {(blob: Blob, name: string) => void} */
export function saveFile(blob, name) {
  const link = Object.assign(document.createElement("a"), {
    href: URL.createObjectURL(blob),
    download: name,
  });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000); // some browsers read it later
}
