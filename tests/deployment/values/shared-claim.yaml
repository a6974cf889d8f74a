# One ReadWriteMany claim that is there already.
persistence:
  mode: shared
  shared: {existingClaim: nfs, subPathExpr: "kv/$(POD_NAME)"}
