persistence:
  mode: ephemeral
  ephemeral: {medium: Memory, sizeLimit: 512Mi}
