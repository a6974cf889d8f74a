# Builds and tests the compiled wheels, the image and the chart of a tag, and attaches them to the run. It publishes nothing.
name: Release artifacts

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: The tag must match the source
        run: grep --fixed-strings --line-regexp "__version__ = \"${GITHUB_REF_NAME#v}\"" kvnode/__init__.py

  wheel:
    needs: version
    runs-on: ubuntu-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: pipx run --spec 'cibuildwheel>=3.2,<4' cibuildwheel --output-dir dist
        env:
          CIBW_BUILD: cp314-manylinux_x86_64
          CIBW_ENVIRONMENT: HATCH_BUILD_HOOKS_ENABLE=true
          CIBW_TEST_COMMAND: cd {project} && python -m scripts.release_check.installation
      - uses: actions/upload-artifact@v4
        with:
          name: wheel
          path: dist/*.whl
          if-no-files-found: error

  image:
    needs: version
    runs-on: ubuntu-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make image
      - run: |
          version=${GITHUB_REF_NAME#v}
          docker run --rm --init --volume "$PWD:/checkout:ro" --workdir /checkout --entrypoint python3 \
            "kvnode:$version" -m scripts.release_check.installation
          mkdir dist
          docker save --output "dist/kvnode-$version-image.tar" "kvnode:$version"
      - uses: actions/upload-artifact@v4
        with:
          name: image
          path: dist/*.tar
          if-no-files-found: error

  chart:
    needs: image
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v4
      - run: helm lint --strict helm/kvnode
      - run: helm package helm/kvnode --destination dist
      - uses: actions/download-artifact@v4
        with:
          name: image
          path: dist
      - uses: helm/kind-action@v1
        with:
          cluster_name: kind
      - name: Install the packaged chart with the saved image
        run: |
          kind load image-archive dist/*.tar
          helm install kv dist/*.tgz --wait
          helm test kv --logs
      - uses: actions/upload-artifact@v4
        with:
          name: chart
          path: dist/*.tgz
          if-no-files-found: error
