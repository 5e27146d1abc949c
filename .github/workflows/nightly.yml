name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  nightly:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    # The tests create network namespaces and mount file systems.
    container:
      image: rust:bookworm
      options: --privileged --init
    steps:
      # Some suites build earlier releases from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: make nightly
