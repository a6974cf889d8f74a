"""``make release-check``: runs every test that the project keeps, and records the results by commit.

``parts`` declares the work, ``results`` stores and summarizes the outcomes, ``runner`` runs a part, and
``__main__`` is the command line. ``installation`` is the check that the ``install-*`` parts run. The package
uses only the standard library, so any machine can print the table.
"""
