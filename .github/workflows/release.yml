name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  dist:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # A newer distribution would raise the required version of glibc.
    container:
      image: rust:bookworm
      # The training and the tests create network namespaces and mount file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: make dist
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs
          path: ~/.cache/drave/release-check
          include-hidden-files: true
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
  publish:
    needs: dist
    runs-on: ubuntu-latest
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: target/dist
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: make publish TAG="$GITHUB_REF_NAME" IMAGE="ghcr.io/$GITHUB_REPOSITORY"
        env:
          GH_TOKEN: ${{ github.token }}
