self-hosted-runner:
  labels: [drave-nightly]
