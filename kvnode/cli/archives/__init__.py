"""Finds and opens snapshot archives.

``archive_input`` opens and decrypts an archive, with the keys that ``age_keys`` reads. ``object_store`` talks
to S3, and ``archive_folder`` names and selects the archives in a folder there. ``archive_keys`` reads an
archive's keys without restoring it.
"""
