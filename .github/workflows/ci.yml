name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # The tests create network namespaces and mount file systems.
    container:
      image: rust:bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - uses: actions/cache@v4
        with:
          path: ~/.cache/drave/target
          key: target-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
      - run: make test
      - run: make test-extended
