name: Pull request

on:
  pull_request:
  # Also fills the caches: a pull request can read those of main, but not those of another pull request.
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  default:
    uses: ./.github/workflows/run.yml
    with:
      name: default
      command: deploy/test
  lint:
    uses: ./.github/workflows/run.yml
    with:
      name: lint
      command: deploy/test --lint
  integration:
    uses: ./.github/workflows/run.yml
    with:
      name: integration
      command: deploy/test --integration
