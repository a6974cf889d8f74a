"""A FastAPI service that registers itself, and reloads its configuration from the keys under greeter/.

Usage: python web_service.py PORT [WORKERS], with the cluster's address in KVNODE_HTTP_ADDR
"""

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import uvicorn
from fastapi import FastAPI, Request

from kvnode.client import KvnodeClient, LiveConfig

HOST, PORT = "127.0.0.1", int(sys.argv[1])


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, LiveConfig]]:
    """Load the configuration, and stay registered until the last worker shuts down."""
    async with (
        KvnodeClient(frozen_after_s="30s") as kv,
        kv.live_config("greeter/", defaults={}) as config,
        kv.service("greeter", address=HOST, port=PORT, ttl="10s", start_disconnected=True),
    ):
        yield {"config": config}


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def greet(request: Request) -> str:
    """Return the current greeting, without a request to the cluster."""
    config: LiveConfig = request.state.config
    return config.get("greeting", "hello")


if __name__ == "__main__":
    workers = int(sys.argv[2]) if sys.argv[2:] else 1
    uvicorn.run("web_service:app", host=HOST, port=PORT, workers=workers)
