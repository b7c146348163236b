# The stages that take too long for every change.
name: scheduled

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stages:
    uses: ./.github/workflows/stages.yml
    with:
      list: rest
      minutes: 180
