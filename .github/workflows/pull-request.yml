# The stages that every change must pass.
name: pull request

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  stages:
    uses: ./.github/workflows/stages.yml
    with:
      list: pull-request
      minutes: 45
