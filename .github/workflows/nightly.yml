name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    uses: ./.github/workflows/run.yml
    with:
      name: full
      command: deploy/test --full
  # Unlike `full`, this fails if the advisory database cannot be fetched.
  advisories:
    uses: ./.github/workflows/run.yml
    with:
      name: advisories
      command: deploy/test --no-skip advisories
  fuzz:
    uses: ./.github/workflows/run.yml
    with:
      name: fuzz
      command: deploy/fuzz 600
