// DOM helpers and toast notifications.

/** @type {(id: string) => HTMLElement} */
export const $ = (id) => document.getElementById(id);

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
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Partial<HTMLElementTagNameMap[Tag]>} properties
 * @param {...(Node | string)} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export const make = (tag, properties = {}, ...children) => {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children);
  return element;
};

// `label` is the accessible name, which lets screen reader users distinguish buttons with the same text.
export const button = (text, act, className = "", label = text) => make(
  "button", { type: "button", textContent: text, className, ariaLabel: label, onclick: act });

// Ignores the second click of a double click, and a held Enter key. By then, the button may stand for another action.
export function preventRepeats() {
  const ignore = (event) => { event.preventDefault(); event.stopPropagation(); };
  window.addEventListener("click", (event) => { if (event.detail > 1 && event.target.closest("button, .button")) ignore(event); }, true);
  window.addEventListener("keydown", (event) => {
    if (event.repeat && event.key === "Enter" && event.target.closest("button, .button, input")) ignore(event);
  }, true);
}

const placeIn = (element) => element.href ?? element.getAttribute("aria-label");

const isAlike = (a, b) => a.nodeName === b.nodeName && a.nodeValue === b.nodeValue
  && a.attributes?.length === b.attributes?.length
  && [...a.attributes ?? []].every(({ name, value }) => b.getAttribute(name) === value);

// Makes the children of `element` equal to those of `fresh`, and keeps the nodes that have not changed.
function patch(element, fresh) {
  const [before, after] = [[...element.childNodes], [...fresh.childNodes]];
  for (const extra of before.slice(after.length)) extra.remove();
  after.forEach((node, at) => {
    if (!before[at]) element.append(node);
    else if (!isAlike(before[at], node)) before[at].replaceWith(node);
    else if (node.nodeType === Node.ELEMENT_NODE) {
      before[at].onclick = node.onclick; // an equal button may now stand for another object
      patch(before[at], node);
    }
  });
}

// Updates an element's children without disturbing the keyboard focus, a selection or a click in progress.
export function redraw(element, ...children) {
  const focused = element.contains(document.activeElement) && placeIn(document.activeElement);
  patch(element, make("div", {}, ...children));
  if (focused && !element.contains(document.activeElement)) {
    [...element.querySelectorAll("a, button")].find((other) => placeIn(other) === focused)?.focus();
  }
}

export const counted = (number, thing) => `${number.toLocaleString()} ${thing}${number === 1 ? "" : "s"}`;

export function sizeOf(bytes) {
  if (bytes < 1024) return `${bytes} B`;
  return bytes < 1024 ** 2 ? `${(bytes / 1024).toFixed(1)} KiB` : `${(bytes / 1024 ** 2).toFixed(1)} MiB`;
}

let timer;

export function toast(text, bad = false) {
  const element = $("toast");
  element.textContent = text;
  element.className = bad ? "bad" : "";
  element.hidden = false;
  clearTimeout(timer);
  timer = setTimeout(() => { element.hidden = true; }, bad ? 8000 : 2500);
}

// `changed` reports that the user has changed data, so that the listener can reload the view.
export const changed = () => window.dispatchEvent(new Event("kvnode-changed"));
export const onChanged = (listener) => window.addEventListener("kvnode-changed", listener);

// Runs `request` after a confirmation, and reports its outcome. `done` is a message, or builds one from the result.
export async function perform(question, request, done) {
  if (!confirm(question)) return;
  try {
    const result = await request();
    toast(typeof done === "function" ? done(result) : done);
  } catch (error) {
    toast(error.message, true);
  }
  changed();
}

// Copies the value of a field to the clipboard, and returns a message for the user.
export async function copyText(field) {
  try {
    await navigator.clipboard.writeText(field.value);
  } catch { // the Clipboard API requires HTTPS, so fall back to execCommand
    field.select();
    if (!document.execCommand("copy")) return "This browser allows copying only over HTTPS. The text is selected; press Ctrl+C to copy it.";
  }
  return "Copied.";
}

export function saveFile(blob, name) {
  const link = make("a", { href: URL.createObjectURL(blob), download: name });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000); // some browsers read the URL asynchronously
}
