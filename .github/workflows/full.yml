name: Full tests

on:
  schedule:
    - cron: "17 2 * * 0" # every Sunday
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-latest
    container:
      image: debian:12 # .ci/run installs Debian's packages; Ubuntu's Chromium is a snap, and its runner has MySQL installed
      options: --init --privileged --shm-size=4g # RabbitMQ 4 runs in a chroot with its own mounts
    timeout-minutes: 240
    env:
      LANG: C.UTF-8
    steps:
      - name: Install the tools that .ci/run needs
        run: |
          apt-get update -qq
          apt-get install -qq -y --no-install-recommends build-essential bzip2 ca-certificates curl git procps python3-venv xz-utils
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run --full
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: reports
          path: build/reports
