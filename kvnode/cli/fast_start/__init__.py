"""Runs the simple forms of frequent commands without importing typer or aiohttp, so that they start
quickly.
"""
