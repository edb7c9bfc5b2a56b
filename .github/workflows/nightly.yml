name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  xtask:
    strategy:
      fail-fast: false
      matrix:
        # A job for each step of soak, since a runner's time and disk are limited.
        command:
          - soak --only e2e
          - soak --only python
          - soak --only windows
          - soak --only batch
          - soak --only infrastructure
          - soak --only kubernetes
          - soak --only release
          - soak --only simulation
          - soak --only doc
          - soak --only listed
          - prove --target amd64
          - upgrade-test acbb7844
          - upgrade-test 7f4f173e
          - upgrade-test a5db85c4
          - upgrade-test 21f66b41
          - upgrade-test ce26fefa
          - upgrade-test 6f1baf8a
          - upgrade-test 1d01e218
    uses: ./.github/workflows/run.yml
    with:
      commands: cargo xtask ${{ matrix.command }}
