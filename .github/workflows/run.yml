# The job that the other workflows share: one script of deploy/, which installs what it needs.
name: Run a script

on:
  workflow_call:
    inputs:
      name:
        description: Names the job's cache and artifacts
        type: string
        required: true
      command:
        description: A constant command line; never pass text from an event
        type: string
        required: true
      release:
        description: Use no cache and no third-party action, and keep release/ as an artifact
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  run:
    name: ${{ inputs.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      # The scripts need Debian, and a release needs the oldest supported glibc. The version is RUST_INSTALL of deploy/lib.sh.
      image: rust:1.100.1-bookworm
      # The tests create namespaces and loop devices, and kill processes that something must reap.
      options: --privileged --init
      volumes:
        # Buildah's overlay storage cannot lie on the container's own overlay.
        - /var/lib/containers
    env:
      STRONGROOM_CACHE: /var/cache/strongroom
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install micromamba, for the test tools from conda-forge
        if: ${{ !inputs.release }}
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        if: ${{ !inputs.release }}
        with:
          path: |
            /usr/local/cargo/registry
            ${{ env.STRONGROOM_CACHE }}/*
            !${{ env.STRONGROOM_CACHE }}/test-logs
          # No fallback key: an older cache would keep the old versions of tools, and grow with every change.
          key: ${{ inputs.name }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.cargo/config.toml', 'deploy/lib.sh', 'deploy/testing/releases.txt', '.github/workflows/run.yml') }}
      - run: ${{ inputs.command }}
      - name: Keep test logs and failing fuzz inputs
        if: ${{ always() }}
        uses: actions/upload-artifact@v4
        with:
          name: ${{ inputs.name }}-logs
          path: |
            ${{ env.STRONGROOM_CACHE }}/test-logs
            ${{ env.STRONGROOM_CACHE }}/target/fuzz/*-*
          if-no-files-found: ignore
          retention-days: 14
          overwrite: true
      - name: Keep the release
        if: ${{ inputs.release }}
        uses: actions/upload-artifact@v4
        with:
          name: ${{ inputs.name }}
          path: release/
          if-no-files-found: error
          overwrite: true
