name: All stages

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0" # every Sunday
  workflow_dispatch:

permissions:
  contents: read

env:
  # A change gets the plain run, a run by hand the full one, and Sunday the weekly one.
  LEVEL: ${{ github.event_name == 'schedule' && '--weekly' || github.event_name == 'workflow_dispatch' && '--full' || '' }}

jobs:
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          stages=$(.ci/run ${LEVEL:+"$LEVEL"} --list | jq --raw-input --compact-output --null-input '[inputs] - ["packages", "setup"]')
          echo "stages=$stages" >>"$GITHUB_OUTPUT"

  stage:
    name: ${{ matrix.stage }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    runs-on: ubuntu-latest
    container:
      image: debian:12 # .ci/run installs Debian's packages; Ubuntu's Chromium is a snap, and its runner has MySQL installed
      options: --init --privileged --shm-size=4g # RabbitMQ 4 runs in a chroot with its own mounts
    timeout-minutes: 45
    env:
      LANG: C.UTF-8
      STAGE: ${{ matrix.stage }}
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
      - run: .ci/run ${LEVEL:+"$LEVEL"} setup
      - run: .ci/run ${LEVEL:+"$LEVEL"} "$STAGE"
        timeout-minutes: 30
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: reports-${{ matrix.stage }}
          path: build/reports
