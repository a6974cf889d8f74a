# Nothing that talks to the API server.
membership:
  automaticRemoval: false
  preUpgradeHook: true
serviceAccount:
  create: false
terminationGracePeriodSeconds: 40 # less than the agent's own patience needs
