name: Set up
description: Adds what scripts/install-tools does not install to the image rust:bookworm
runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the container runs as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - run: rustup toolchain install && apt-get update && apt-get install -y python3-venv
      shell: bash
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        generate-run-shell: false
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    # Java, Maven and Go.
    - run: make tools TOOLS=--bench
      shell: bash
