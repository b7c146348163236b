# Runs a list of the stages of .ci/run, each as a job of its own. pull-request.yml and scheduled.yml call it.
name: stages

on:
  workflow_call:
    inputs:
      list:
        description: The name of the list, `pull-request` or `rest`.
        type: string
        required: true
      minutes:
        description: The time limit of each stage.
        type: number
        required: true

permissions:
  contents: read

env:
  # Clippy's lints, the instruction counts and rustdoc's JSON change with the compiler. A rust-toolchain.toml would make
  # every user download this version, so it is pinned only here.
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        env:
          LIST: ${{ inputs.list }}
        run: |
          stages=$(.ci/run --list "$LIST" | jq --raw-input --null-input --compact-output '[inputs]')
          echo "stages=$stages" >>"$GITHUB_OUTPUT"

  stage:
    name: ${{ matrix.stage }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    # The stages install Debian's packages, so they run in Debian. Those that need Docker, mounts or network namespaces
    # run on the machine itself, which an empty image selects.
    container:
      image: ${{ !contains(fromJSON('["privileged", "deploy", "kubernetes", "release"]'), matrix.stage) && 'rust:1-bookworm' || '' }}
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests of upgrades and of the chart build the releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - name: Run the stage as root
        shell: bash
        env:
          # Each night tries other cases. To repeat a failure, set this variable to the number of that run.
          PROPTEST_RNG_SEED: ${{ inputs.list == 'rest' && github.run_number || 1 }}
          STAGE: ${{ matrix.stage }}
        run: |
          git config --global --add safe.directory '*'
          if [ "$EUID" = 0 ]; then
            .ci/run "$STAGE"
          else
            sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run "$STAGE"
          fi
