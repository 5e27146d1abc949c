name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container:
      image: rust:bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: make advisories
  hosted:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    # The tests create network namespaces and mount file systems.
    container:
      image: rust:bookworm
      # The denial-of-service tests keep their data in /dev/shm, which has 64 MB by default.
      options: --privileged --init --shm-size=4g
      # Podman's overlay storage cannot be on the container's own overlay file system.
      volumes:
        - /tmp
    steps:
      # Some suites build earlier releases from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: make nightly
  self-hosted:
    # The runner is a dedicated Debian 12 machine with cgroups v1 (the kernel option
    # systemd.unified_cgroup_hierarchy=0). After the build, `load` needs 30 GB in TMPDIR, and
    # `sizing` 50 GB in TMPDIR. The runner's service runs as root, with git, make and rustup on its
    # PATH.
    runs-on: [self-hosted, drave-nightly]
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: make nightly CHECK=--self-hosted
