// DOM helpers and toast notifications.

export const $ = (id) => document.getElementById(id);

export const make = (tag, properties = {}, ...children) => {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children);
  return element;
};

// `label` is the accessible name, which lets screen reader users distinguish buttons with the same text.
export const button = (text, act, className = "", label = text) => {
  const element = make("button", { type: "button", textContent: text, className, ariaLabel: label });
  element.addEventListener("click", act);
  return element;
};

const placeIn = (element) => element.href ?? element.getAttribute("aria-label");

// Replaces an element's children if their markup has changed, and preserves the keyboard focus.
export function redraw(element, ...children) {
  const fresh = make("div", {}, ...children);
  if (fresh.innerHTML === element.innerHTML) return;
  const focused = element.contains(document.activeElement) && placeIn(document.activeElement);
  element.replaceChildren(...fresh.childNodes);
  if (focused) [...element.querySelectorAll("a, button")].find((other) => placeIn(other) === focused)?.focus();
}

export const counted = (number, thing) => `${number.toLocaleString()} ${thing}${number === 1 ? "" : "s"}`;

let timer;

export function toast(text, bad = false) {
  const element = $("toast");
  element.textContent = text;
  element.className = bad ? "bad" : "";
  element.hidden = false;
  clearTimeout(timer);
  timer = setTimeout(() => { element.hidden = true; }, bad ? 8000 : 2500);
}

export function saveFile(blob, name) {
  const link = make("a", { href: URL.createObjectURL(blob), download: name });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000); // some browsers read the URL asynchronously
}
