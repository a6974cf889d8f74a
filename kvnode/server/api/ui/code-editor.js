// The `<code-editor>` element wraps CodeMirror in an interface like that of a text area. It uses a shadow root
// because CodeMirror then constructs its style sheets by script, which the Content Security Policy allows.

import {
  bracketMatching, Compartment, Decoration, defaultKeymap, EditorState, EditorView, ensureSyntaxTree,
  highlightSpecialChars, HighlightStyle, history, historyKeymap, insertNewline, isolateHistory, jsonLanguage, keymap,
  lineNumbers, search, searchKeymap, StateEffect, StateField, syntaxHighlighting, tags, Transaction, yamlLanguage,
} from "./codemirror.min.js";
import { $ } from "./dom.js";
import * as yaml from "./js-yaml.min.js";

const MERGED_KEYS_MAX = 1_000_000; // more would freeze the page
const YAML_LIMIT = /exceeded max|abnormal merge/; // js-yaml's errors for valid text that is too complex
const CHECK_MS = 250;
const PARSE_MS = 200; // time limit for locating a syntax error

// Guesses the language from the key's extension, or else from the first character of the text.
export function languageOf(key, text) {
  const [, ending] = /\.(json|ya?ml)$/i.exec(key) ?? [];
  if (ending) return ending.toLowerCase() === "json" ? "json" : "yaml";
  return /^\s*[[{]/.test(text) ? "json" : "";
}

// --- theme: uses the UI's CSS variables, so it follows light and dark mode ----------------------------

const COLOURS = HighlightStyle.define([
  { tag: [tags.propertyName, tags.definition(tags.propertyName)], color: "var(--accent)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: [tags.number, tags.bool, tags.null, tags.keyword, tags.labelName, tags.typeName], color: "var(--warn)" },
  { tag: tags.comment, color: "var(--quiet)" },
]);

const THEME = EditorView.theme({
  "&": { position: "absolute !important", inset: 0, color: "var(--text)" }, // otherwise the page grows with the text
  "&.cm-focused": { outline: "none" }, // the host element has the outline
  ".cm-scroller": { font: "13px/1.5 var(--mono)", overflow: "auto" },
  ".cm-content": { padding: "7px 0", caretColor: "var(--text)" },
  ".cm-line": { padding: "0 10px 0 6px" },
  ".cm-gutters": { backgroundColor: "transparent", color: "var(--quiet)", border: "none" },
  ".cm-content ::selection, .cm-line::selection": { backgroundColor: "color-mix(in srgb, var(--accent) 30%, transparent)" },
  ".cm-mistake": { textDecoration: "underline wavy var(--bad)", backgroundColor: "var(--bad-soft)" },
  "&.cm-focused .cm-matchingBracket": { backgroundColor: "var(--accent-soft)" },
  "&.cm-focused .cm-nonmatchingBracket": { backgroundColor: "var(--bad-soft)" },
  ".cm-searchMatch": { backgroundColor: "var(--warn-soft)" },
  ".cm-searchMatch-selected": { backgroundColor: "color-mix(in srgb, var(--accent) 40%, transparent)" },
  ".cm-panels": { backgroundColor: "var(--page)", color: "var(--text)", borderColor: "var(--line)" },
  ".cm-panel.cm-search": { padding: "4px 8px 6px" },
  ".cm-panel.cm-search :is(input, button, label)": { fontSize: "12.5px" },
  ".cm-textfield, .cm-button": {
    padding: "2px 8px", border: "1px solid var(--line)", borderRadius: "5px", background: "var(--panel)", color: "var(--text)",
  },
  ".cm-panel button[name=close]": { color: "var(--text)" },
});

// --- syntax error marker ------------------------------------------------------------------------------

const showSyntaxError = StateEffect.define();

const mistake = StateField.define({
  create: () => Decoration.none,
  update(shown, { effects, docChanged }) {
    const said = effects.find((effect) => effect.is(showSyntaxError));
    return said ? said.value : docChanged ? Decoration.none : shown;
  },
  provide: (field) => EditorView.decorations.from(field),
});

// --- the element -----------------------------------------------------------------------------------------

// In plain text, Enter inserts a newline without indenting.
const MODES = {
  json: [jsonLanguage],
  yaml: [yamlLanguage],
  "": [keymap.of([{ key: "Enter", run: insertNewline, shift: insertNewline }])],
};

// Chromium joins lines with inline styles, which violate the Content Security Policy. So CodeMirror joins them first.
function replaceLines(view, text) {
  const { doc, selection: { main }, readOnly } = view.state;
  if (readOnly || doc.lineAt(main.from).to >= main.to) return false;
  view.dispatch(view.state.replaceSelection(text), { userEvent: "input.type", scrollIntoView: true });
  return true;
}

const JOIN_LINES = EditorView.domEventHandlers({
  beforeinput: ({ inputType, data }, view) => inputType === "insertText" && replaceLines(view, data?.replace(/\r\n?/g, "\n") ?? "\n"),
  compositionstart: (_event, view) => void replaceLines(view, ""),
});

class CodeEditor extends HTMLElement {
  #language = "";
  #mode = new Compartment();
  #isReadOnly = false;
  #isHexDump = false;
  #access = new Compartment();
  #history = new Compartment();
  #text = { of: null, is: "" };
  #view;

  connectedCallback() {
    const root = this.attachShadow({ mode: "open", delegatesFocus: true });
    root.addEventListener("input", (event) => event.stopPropagation()); // the native event fires before the text changes
    this.#view = new EditorView({ parent: root, root, state: this.#stateOf("") });
  }

  #accessMode() {
    return [EditorState.readOnly.of(this.#isReadOnly), this.#isHexDump ? [] : [lineNumbers(), EditorView.lineWrapping]];
  }

  #stateOf(doc) {
    return EditorState.create({
      doc,
      extensions: [
        this.#mode.of(MODES[this.#language]),
        this.#access.of(this.#accessMode()),
        // Preserve any "\r" in the value. Only pasted text has its line endings normalized.
        EditorState.lineSeparator.of("\n"),
        EditorView.clipboardInputFilter.of((text) => text.replace(/\r\n?/g, "\n")),
        this.#history.of(history()), highlightSpecialChars(), bracketMatching(), search({ top: true }), mistake,
        // Tab is deliberately unbound, so it moves the focus to the next field.
        keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
        syntaxHighlighting(COLOURS), THEME, JOIN_LINES,
        EditorView.contentAttributes.of({ "aria-label": "Value" }),
        EditorView.updateListener.of(({ docChanged, transactions }) => {
          const isTyped = transactions.some((transaction) => transaction.annotation(Transaction.userEvent));
          if (docChanged && isTyped) this.dispatchEvent(new Event("input", { bubbles: true }));
        }),
      ],
    });
  }

  get value() {
    const { doc } = this.#view.state;
    if (this.#text.of !== doc) this.#text = { of: doc, is: doc.toString() };
    return this.#text.is;
  }

  // Replaces the text as a separate undo step.
  set value(text) {
    if (text === this.value) return; // keeps the cursor in place
    const changes = { from: 0, to: this.#view.state.doc.length, insert: text };
    this.#view.dispatch({ changes, annotations: isolateHistory.of("full") });
  }

  // Replaces the text and clears the undo history.
  begin(text) {
    this.#view.setState(this.#stateOf(text));
  }

  // Clears the undo history, and keeps the text and the cursor.
  clearUndo() {
    for (const extension of [[], history()]) this.#view.dispatch({ effects: this.#history.reconfigure(extension) });
  }

  setMode({ isReadOnly, isHexDump }) {
    if (isReadOnly === this.#isReadOnly && isHexDump === this.#isHexDump) return;
    [this.#isReadOnly, this.#isHexDump] = [isReadOnly, isHexDump];
    this.#view.dispatch({ effects: this.#access.reconfigure(this.#accessMode()) });
  }

  get readOnly() {
    return this.#isReadOnly;
  }

  set language(language) {
    if (language === this.#language) return;
    this.#language = language;
    this.#view.dispatch({ effects: this.#mode.reconfigure(MODES[language]) });
  }

  focus() {
    this.#view.focus();
  }

  select() {
    this.#view.focus();
    this.#view.dispatch({ selection: { anchor: 0, head: this.#view.state.doc.length } });
  }

  // Returns the offset of the first syntax error, or null.
  findSyntaxError() {
    let found = null;
    ensureSyntaxTree(this.#view.state, this.#view.state.doc.length, PARSE_MS)?.iterate({
      enter: ({ type, from }) => {
        if (type.isError) found ??= from;
        return found === null;
      },
    });
    return found;
  }

  // Underlines a syntax error from offset `at` to the end of its line, and returns the 1-based line number.
  markSyntaxError(at) {
    const { doc } = this.#view.state;
    const line = doc.lineAt(Math.min(at, doc.length));
    const from = Math.max(line.from, Math.min(at, line.to - 1));
    const marks = from < line.to ? Decoration.set(Decoration.mark({ class: "cm-mistake" }).range(from, line.to)) : Decoration.none;
    this.#view.dispatch({ effects: showSyntaxError.of(marks) });
    return line.number;
  }
}

customElements.define("code-editor", CodeEditor);

// --- JSON and YAML validation ---------------------------------------------------------------------------

// Parses YAML, accepting application-specific tags such as `!Ref`.
function readYaml(text) {
  const mapTag = yaml.legacyMapTag; // the default rejects a collection as a key, as in `a: {{ placeholder }}`
  const schema = yaml.CORE_SCHEMA.withTags(
    mapTag, yaml.binaryTag, yaml.mergeTag, yaml.omapTag, yaml.pairsTag, yaml.setTag, yaml.timestampTag,
    [yaml.strTag, yaml.seqTag, mapTag].map((tag) => ({ ...tag, tagName: "!", matchByTagPrefix: true })),
  );
  yaml.loadAll(text, { schema, maxTotalMergeKeys: MERGED_KEYS_MAX });
}

// Returns null for valid text. Otherwise returns the error's `reason` and its offset `at` (null if unknown), or
// `isUnchecked`.
function problemIn(text, language) {
  try {
    if (language === "json") JSON.parse(text);
    else readYaml(text);
    return null;
  } catch (error) {
    if (YAML_LIMIT.test(error.reason)) return { isUnchecked: true, at: null };
    if (error.mark) return { reason: error.reason, at: error.mark.position };
    const at = language === "json" ? $("value").findSyntaxError() : null;
    // Strip the excerpt or position that each browser appends in its own format.
    return { reason: at === null ? error.message : error.message.split(/, (?="|\.\.\.)| at (?=position|line)/)[0], at };
  }
}

// Returns a description of the syntax error if `after` would replace the valid JSON or YAML `before`, and otherwise "".
export function describeBreakage(key, before, after) {
  const language = before.bytes || !before.text.trim() ? "" : languageOf(key, before.text);
  const problem = language && (after.bytes ? { reason: "it is binary" } : problemIn(after.text, language));
  if (!problem || problem.isUnchecked || problemIn(before.text, language)) return "";
  return `The stored value is valid ${language.toUpperCase()}, but the new one is not: ${problem.reason}.`;
}

let timer;
function check(text, language) {
  const problem = problemIn(text, language);
  const place = problem && problem.at !== null ? `line ${$("value").markSyntaxError(problem.at)}: ` : "";
  $("check").className = problem?.isUnchecked ? "check quiet" : problem ? "check bad" : "check good";
  $("check").textContent = problem?.isUnchecked ? "Too complex to validate"
    : problem ? `Invalid ${language.toUpperCase()}: ${place}${problem.reason}` : `Valid ${language.toUpperCase()}`;
}

// Highlights and validates the editor's text. An empty `language` means plain text.
export function drawCode(language) {
  const text = $("value").value;
  $("value").language = language;
  clearTimeout(timer);
  $("check").textContent = "";
  if (language && text.trim()) timer = setTimeout(check, CHECK_MS, text, language);
}
