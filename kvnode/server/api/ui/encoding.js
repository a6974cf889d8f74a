// Pure functions that convert values between bytes, base64 and editable text, and format JSON.

export const decodeBase64 = (text) => Uint8Array.from(atob(text ?? ""), (c) => c.charCodeAt(0));

export function encodeBase64(bytes) {
  let binary = "";
  for (let at = 0; at < bytes.length; at += 8192) binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(binary);
}

// Decodes a value for editing. Returns null for invalid UTF-8, control characters or a byte order mark. If all
// line endings are "\r\n", they are converted to "\n". If they are mixed, each "\r" is kept, and the editor
// marks it.
function asText(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    if (/[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufeff]/.test(text)) return null;
    if (!text.includes("\r") || /\r(?!\n)|(?<!\r)\n/.test(text)) return { text, lineEnd: "\n" };
    return { text: text.replaceAll("\r\n", "\n"), lineEnd: "\r\n" };
  } catch {
    return null;
  }
}

// Returns the editor content for a value. For a binary value, `bytes` is set and `text` is a hex dump.
export function asContent(bytes) {
  const text = asText(bytes);
  return text ? { ...text, bytes: null } : { text: hexDump(bytes), lineEnd: "\n", bytes };
}

export const asBytes = ({ text, lineEnd, bytes }) => bytes ?? new TextEncoder().encode(text.replaceAll("\n", lineEnd));

export const sameBytes = (a, b) => a === b
  || Boolean(a && b) && a.length === b.length && a.every((byte, at) => byte === b[at]);

function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, 4096); at += 16) {
    const row = [...bytes.slice(at, at + 16)];
    const hex = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const shown = row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${hex.padEnd(47)}  ${shown}`);
  }
  if (bytes.length > 4096) lines.push(`… ${(bytes.length - 4096).toLocaleString()} more bytes`);
  return lines.join("\n");
}

// Converts a typed duration, such as "1h 30m" or "7D", to Go's format. Throws an error that names the `field` for anything else.
export function asDuration(text, field) {
  const duration = text.toLowerCase().replace(/\s+/g, "").replace(/^(\d+)d(?=\d|$)/, (_, days) => `${days * 24}h`);
  if (!/^(0|((\d+(\.\d*)?|\.\d+)([mnuµ]?s|m|h))*)$/.test(duration)) {
    throw new Error(`The ${field} “${text.trim()}” is not a duration. Enter a number with a unit, such as 90s, 15m, 8h or 7d.`);
  }
  return duration;
}

const FLAGS_MAX = 2n ** 64n - 1n;

export function checkFlags(text) {
  if (!/^\d+$/.test(text) || BigInt(text) > FLAGS_MAX) throw new Error(`The flags must be a number from 0 to ${FLAGS_MAX}.`);
}

// Pretty-prints JSON. Only whitespace changes: strings and numbers keep their exact spelling. Throws the
// browser's SyntaxError if the text is not valid JSON.
export function formatJson(text) {
  JSON.parse(text);
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g);
  let depth = 0;
  let before = "";
  let laidOut = "";
  for (const token of tokens) {
    const closes = token === "}" || token === "]";
    const opened = before === "{" || before === "[";
    if (closes) depth -= 1;
    if (before === ":") laidOut += " ";
    else if (before === "," || opened !== closes && (opened || closes)) laidOut += "\n" + "  ".repeat(depth);
    laidOut += token;
    if (token === "{" || token === "[") depth += 1;
    before = token;
  }
  return laidOut;
}
