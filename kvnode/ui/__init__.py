"""Static files of the web UI, which shows keys, locks, services and cluster members.

``kvnode.http.routes.ui`` serves these files under ``/ui/``. They are plain ES modules, with no framework and
no build step. The UI shows only the cluster that serves it, and it cannot set a TTL.

Modules
-------
=====================  =============================================================
``app.js``             entry point: routing, keyboard shortcuts and polling
``members.js``         cluster members and health
``keys.js``            the key list
``search.js``          filtering, and searching in subfolders
``folder.js``          exporting, copying, moving and deleting a folder
``editor.js``          the open key: loading, saving and conflict handling
``value.js``           the value and flags being edited
``code-editor.js``     the text editor, with JSON and YAML validation
``history.js``         earlier revisions of a key
``deleted.js``         recently deleted keys
``undo.js``            undoing deletes
``timestamps.js``      approximate modification times
``sessions.js``        sessions and locks
``catalog.js``         services, nodes and health checks
``token.js``           the ACL token and its policies
``watch.js``           the blocking query loop
``api.js``             HTTP requests to the node
``encoding.js``        conversion between bytes and text; JSON formatting
``dom.js``             DOM helpers and toast notifications
``codemirror.min.js``  the parts of CodeMirror that ``code-editor.js`` uses
``js-yaml.min.js``     the YAML parser, loaded on demand
=====================  =============================================================

``make editor`` generates the last two files and their licences from the npm packages listed in
``packages/editor``. Run ``npm update`` there to upgrade them.
``python -m tests.ui.picture docs/page.png`` regenerates the screenshot in the README.

Invariants
----------
- The UI loads nothing from other hosts. Its Content Security Policy has no ``unsafe-*`` source, so inline
  scripts and styles are not allowed.
- Stored data is inserted as text, never as markup.
- Saving or deleting a key uses compare-and-set with the displayed index, so it never silently overwrites a
  concurrent change. Saving preserves the flags, the TTL, and a held lock with its LockIndex.
- Unsaved edits are discarded only after a confirmation. Navigation changes the URL fragment, and ``route``
  prompts first. A concurrent change is displayed next to the edits.
- URLs are relative, so the UI works behind a reverse proxy with a path prefix.
- A value is edited as text only if its exact bytes can be reconstructed from the editor's content. Any other
  value is shown in hexadecimal, and can only be replaced with a file or new text.
- Flags are extracted from the response text, because a JavaScript number loses precision above 2^53.
"""
