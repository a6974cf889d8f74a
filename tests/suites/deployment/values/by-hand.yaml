# No access to the API server.
membership:
  automaticRemoval: false
  preUpgradeHook: true
serviceAccount:
  create: false
terminationGracePeriodSeconds: 40 # too short for the full majority_wait_s
