"""Static files of the web UI: an overview, keys, services, nodes, locks, the cluster, usage and ACLs.

``http.routes.web.ui`` serves these files under ``/ui/``, and ``ui_api`` the summaries that only the UI
needs. The files are plain ES modules, with no build step. Each begins with its purpose. Preact renders
lists and pages from their data, and ``index.html`` has the frame and the forms.

===========  ==========================================================================================
Loading      ``loader.js``, and ``outdated.js`` and ``outdated.css`` for the pages of release 0.10.0
Frame        ``app.js`` (entry point and routing), ``freshness.js``, ``page.js``, ``dom.js``,
             ``timestamps.js``
Requests     ``api.js``, ``reasons.js``, ``watch.js``, ``permissions.js``, ``sign-in.js``, ``oidc.js``,
             ``oidc-callback.js``, ``sensitive.js``
Overview     ``overview.js``, ``health.js``, ``members.js``, ``graphs.js``, ``chart.js``
Tables       ``catalog.js``, ``sessions.js``, ``cluster.js``, ``usage.js``, ``acls.js``, ``acl-editor.js``,
             ``grants.js``
Key list     ``keys.js``, ``previews.js``, ``search.js``, ``deleted.js``, ``folder.js``, ``undo.js``
Changes      ``changes.js``, ``write-rows.js``, ``writes.js``
Undo         ``undo-plan.js`` (the rules), ``restore.js``, ``review.js``, ``review-view.js``
Key editor   ``editor.js``, ``value.js``, ``code-editor.js``, ``encoding.js``, ``history.js``, ``diff.js``
Libraries    ``*.min.*``: CodeMirror, js-yaml, jsdiff, Preact and uPlot
===========  ==========================================================================================

``make check-ui`` checks the format, lint rules and JSDoc types of the files that begin with
``// @ts-check``. Begin every new file with that line.
``make editor`` generates the libraries and their licences from the npm packages listed in
``packages/editor``, and applies two patches to js-yaml. Run ``npm update`` there to upgrade them.
``python -m tests.server.api.ui.picture docs/page.png`` regenerates the screenshot in the README.

Invariants
----------
- The UI loads nothing from other hosts. Its Content Security Policy has no ``unsafe-*`` source, so inline
  scripts and styles are not allowed.
- A module that holds data registers with ``freshness.js``, which polls it, marks it as out of date, renews
  it on Refresh and after the user's own change, and removes it
  when the token or its rights change.
- A purge wakes no blocking query, so every view that holds a value polls, and drops an erased one.
- A page runs the files of one release. Their URLs contain a digest, and all are loaded before it starts.
- Only ``redraw`` changes the children of an element that it has rendered, and rows have keys.
- Stored data is inserted as text, never as markup.
- A sensitive value and its size are displayed only after a click on Reveal. The mask is never a value.
  The total size of several keys includes sensitive ones.
- A view states when ACLs may hide data, and offers only the actions that the token may take.
- Saving or deleting a key uses compare-and-set with the displayed index, so it never silently overwrites a
  concurrent change. Saving preserves the flags, the TTL, and a held lock with its LockIndex.
- Every undo is planned by ``undo-plan.js``, and written by ``restore.js`` with compare-and-set.
- Unsaved edits are discarded only after a confirmation. Navigation changes the URL fragment, and ``route``
  prompts first. A concurrent change is displayed next to the edits.
- URLs are relative, so the UI works behind a reverse proxy with a path prefix.
- A value is edited as text only if its exact bytes can be reconstructed from the editor's content. Any other
  value is shown in hexadecimal, and can only be replaced with a file or new text.
- Flags are extracted from the response text, because a JavaScript number loses precision above 2^53.
"""
