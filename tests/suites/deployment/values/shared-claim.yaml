# An existing ReadWriteMany claim.
persistence:
  mode: shared
  shared: {existingClaim: nfs, subPathExpr: "kv/$(POD_NAME)"}
