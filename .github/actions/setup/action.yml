name: Set up
description: Adds what scripts/install-tools does not install to the image rust:bookworm
runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the container runs as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - run: rustup toolchain install
      shell: bash
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        generate-run-shell: false
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: actions/setup-go@v5
      with:
        go-version-file: benches/compare/go.mod
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: 25
    # The builds of actions/setup-python are for Ubuntu, and the image is Debian.
    - run: |
        micromamba create -q -y -p /opt/python -c conda-forge "python=$(cat .python-version)"
        echo /opt/python/bin >>"$GITHUB_PATH"
      shell: bash
    # Maven.
    - run: make tools TOOLS=--bench
      shell: bash
