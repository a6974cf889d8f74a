# Runs the gate of `make release-check` and the scheduled parts, each on a machine of its own, and merges the results into one table.
name: Release check

on:
  schedule:
    - cron: "17 2 * * 6" # every Saturday
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: |
          python3 -m scripts.release_check --list > "$RUNNER_TEMP/parts"
          echo "parts=$(jq --raw-input --null-input --compact-output '[inputs]' "$RUNNER_TEMP/parts")" >> "$GITHUB_OUTPUT"

  part:
    needs: list
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    # The tests use Debian 12's packages, and create network and mount namespaces.
    container:
      image: python:3.14-bookworm
      options: --privileged --init
      volumes: ["/lib/modules:/lib/modules:ro"]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # pip clones the checkout to install from a git URL
          persist-credentials: false
      - run: git config --global --add safe.directory '*'
      - run: apt-get update && apt-get install --yes kmod
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # kube-proxy needs it, and the runner does not load it.
      - run: modprobe br_netfilter
      # Kubernetes and the ecosystem's programs come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make release-check PARTS="$PART"
        timeout-minutes: 340 # leaves time to upload the finished steps
        env:
          PART: ${{ matrix.part }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: results-${{ matrix.part }}
          path: .cache/release-check
          include-hidden-files: true
          overwrite: true

  table:
    needs: part
    if: ${{ !cancelled() }}
    runs-on: ubuntu-latest
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: results-*
          path: .cache/release-check
          merge-multiple: true
      - uses: actions/upload-artifact@v4
        with:
          name: release-check
          path: .cache/release-check
          include-hidden-files: true
          overwrite: true
      - run: make --silent release-table | tee "$GITHUB_STEP_SUMMARY"
        shell: bash # with pipefail
