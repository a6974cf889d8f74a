"""The web page: static files, no code.

What it is
----------
One page for people: keys, locks, services, and the cluster's members. The files are served by
``kvnode.http.routes.ui`` from this package, below ``/ui/``. There is no framework, and what is here is
what the browser runs.

====================  ==============================================================
``app.js``            the frame: the address says what is shown; short cuts
``members.js``        the cluster's members and their state
``keys.js``           the list of names
``search.js``         the filter, and the search below the listed folder
``folder.js``         export, copy, move and delete all keys of a folder
``editor.js``         the open key, and all that keeps typed text from being lost
``value.js``          what is edited: a text or bytes, and flags
``code.js``           the editor of its text, and whether that is valid JSON or YAML
``past.js``           what the key was
``deleted.js``        names of keys that were deleted lately
``undo.js``           takes deletions back
``times.js``          about when something was changed
``sessions.js``       sessions and their locks
``registry.js``       services, nodes and their checks
``access.js``         the token, and what it may do
``follow.js``         waits for changes of what is shown
``node.js``           requests to the node
``text.js``           values as text or bytes, JSON laid out
``say.js``            elements and messages
``codemirror.min.js`` the parts of CodeMirror that ``code.js`` uses, in one file
``js-yaml.min.js``    reads YAML, when there is some
====================  ==============================================================

``make editor`` writes the last two, with their licences, from the npm packages that ``packages/editor``
names; ``npm update`` there takes newer ones.
The picture in the README: ``python -m tests.ui.picture docs/page.png``.

Invariants
----------
- It loads nothing from any other host, and runs under a content policy without ``unsafe-*``: no inline
  script, no inline style.
- What comes from the store is set as text, never as markup.
- Saving and deleting use ``cas`` with the index that was shown, so that nobody's change is overwritten
  unseen. What the page does not edit is written back: flags, time to live, the lock with its LockIndex.
- Typed text leaves the editor by a save or after a question. Every way to another key is a change of the
  address, and ``route`` asks; what comes from the node is offered beside the text.
- Addresses are relative: the page also works below a path of a proxy.
- A value is edited as text only if its exact bytes can be made again from what the editor holds; every
  other value is shown in hexadecimal, and replaced by a file or a new text.
- Flags are read from the text of the answer: a JavaScript number would lose digits above 2^53.

What it does not do
-------------------
It shows one cluster: the one that serves it. It does not set a time to live.
"""
