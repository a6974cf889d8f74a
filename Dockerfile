# Image of a kvnode node. Build it from the root of the repository:
#
#   docker build -t kvnode:0.11.0-dev --build-arg VERSION=0.11.0-dev .
#
# Without arguments, `docker run IMAGE` starts a development node on port 8500, like Consul's image.
# Arguments replace that command: `IMAGE agent --data-dir=/data …`, `IMAGE kv get KEY`, or Consul's
# `IMAGE agent -server …`. See docs/operations/docker.md.

# A tag instead of a digest lets a rebuild pick up security updates. For a reproducible build, pin it:
# --build-arg BASE_IMAGE=docker.io/library/python@sha256:…
ARG BASE_IMAGE=docker.io/library/python:3.14-slim

# ---- Build stage: a virtual environment with only kvnode and its dependencies -------------------------
FROM ${BASE_IMAGE} AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /src

# Compiling the hot modules takes minutes but reduces CPU usage at run time. Skip it with `--build-arg COMPILED=false`,
# for example if the base image has no Python headers. The C compiler runs on every CPU.
ARG COMPILED=true
# hadolint ignore=DL3008,DL3009
RUN if [ "${COMPILED}" = true ]; then \
        apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev; \
    elif ! { apt-get update && apt-get install --yes --no-install-recommends binutils; }; then \
        echo "binutils is unavailable, so the image may keep its debug information"; \
    fi

# Install dependencies before copying the source, so that source changes do not invalidate this layer.
COPY docker/build-requirements.txt docker/requirements.txt docker/
RUN python3 -m venv /opt/build \
    && /opt/build/bin/pip install --require-hashes --only-binary=:all: -r docker/build-requirements.txt \
    # The final image needs neither pip nor a compiler in this environment.
    && python3 -m venv --without-pip /opt/kvnode \
    && /opt/build/bin/pip --python /opt/kvnode/bin/python install \
        --require-hashes --only-binary=:all: -r docker/requirements.txt \
    # rich depends on Pygments, but highlights only the Python code of tracebacks.
    && find /opt/kvnode/lib/python*/site-packages/pygments/lexers -type f \
        ! -name '__init__.*' ! -name '_mapping.*' ! -name 'python.*' ! -name 'special.*' -delete \
    # Nothing imports Authlib's adapters for web frameworks, its OAuth 1, Pygments' formatters, type stubs, or C and Cython sources.
    && rm -r /opt/kvnode/lib/python*/site-packages/authlib/integrations \
        /opt/kvnode/lib/python*/site-packages/authlib/oauth1 \
        /opt/kvnode/lib/python*/site-packages/pygments/formatters \
    && find /opt/kvnode/lib -type f \( -name '*.pyi' -o -name '*.pyx' -o -name '*.pxd' \
        -o -name '*.pxi' -o -name '*.c' -o -name '*.h' \) -delete \
    # These wheels consist mostly of debug information. Their symbols stay, so profilers still show function names.
    && if command -v strip; then \
        for package in aiohttp httptools msgpack multidict uvloop yaml; do \
            find /opt/kvnode/lib/python*/site-packages/"$package" -name '*.so' -exec strip --strip-debug {} + || exit; \
        done; \
    fi

COPY hatch_build.py pyproject.toml README.md ./
COPY kvnode kvnode
RUN HATCH_BUILD_HOOKS_ENABLE=${COMPILED} \
        /opt/build/bin/pip wheel --no-deps --no-index --no-build-isolation --wheel-dir /dist . \
    && /opt/build/bin/pip --python /opt/kvnode/bin/python install --no-deps --no-index /dist/*.whl \
    && find /opt/kvnode/lib -name DESIGN.md -delete

# `kvnode status` shows this ID. `make image` passes the one in the image's tag, and the default is a hash of the packages.
ARG BUILD_ID=
RUN cat /dist/*.whl docker/requirements.txt > /packages \
    && printf '%.12s\n' "${BUILD_ID:-$(sha256sum /packages)}" > /opt/kvnode/kvnode-build-id

# ---- Final image --------------------------------------------------------------------------------------
FROM ${BASE_IMAGE}
# The user is numeric so that Kubernetes can verify runAsNonRoot. Group 0 can write to the directories, for platforms
# that assign an arbitrary user. kvnode writes only to these directories, /tmp and mounted volumes. The account is added
# directly because some base images lack useradd.
RUN echo 'kvnode:x:10001:' >> /etc/group \
    && echo 'kvnode:x:10001:10001::/nonexistent:/usr/sbin/nologin' >> /etc/passwd \
    && install -d -o 10001 -g 0 -m 0770 /data /consul/data /consul/log \
    # The entry point lists /consul/config, so every user must be able to.
    && install -d -o 10001 -g 0 -m 0775 /consul /consul/config

# Python's images have no bytecode of the standard library, so every node, probe and command would compile it again.
RUN python3 -m compileall -q -x '/(ensurepip|idlelib|pydoc_data|site-packages|test|tkinter|turtledemo)/' \
        "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"

COPY --from=build /opt/kvnode /opt/kvnode
# kvnode behaves according to the name by which it is invoked. Hooks, probes and scripts that were written for Consul's
# image use these paths.
RUN ln -s kvnode /opt/kvnode/bin/consul \
    && ln -s /opt/kvnode/bin/kvnode /bin/consul \
    && ln -s /opt/kvnode/bin/kvnode /usr/local/bin/docker-entrypoint.sh

# The bytecode is already in the image, and the file system may be read-only. The fault handler logs each thread's stack
# after a crash in C code.
ENV PATH=/opt/kvnode/bin:$PATH PYTHONDONTWRITEBYTECODE=1 PYTHONFAULTHANDLER=1 PYTHONUNBUFFERED=1
# A recreated container has a new host name.
ENV KVNODE_REUSE_NODE_NAME=true
# There is no VOLUME for /consul/data, because it would hide the data of a volume that is mounted at /consul.
USER 10001:10001
WORKDIR /
EXPOSE 8500 8300 8600 8600/udp

# For plain container engines. Kubernetes ignores this and uses its own probes.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 \
    CMD ["python3", "-m", "kvnode.cli.container_probe"]

# Declared late so that a new version does not invalidate earlier layers.
ARG VERSION=0.11.0-dev
ARG REVISION=unknown
LABEL org.opencontainers.image.title="kvnode" \
      org.opencontainers.image.description="A Consul-compatible, Raft-replicated key-value store" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"

# This is a link to kvnode, not a shell script, so the node is PID 1 and receives SIGTERM directly.
ENTRYPOINT ["/usr/local/bin/docker-entrypoint.sh"]
CMD ["agent", "-dev", "-client=0.0.0.0"]
