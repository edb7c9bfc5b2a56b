# These pages would otherwise outrank the general ones for questions that name no engine.
search:
  boost: 0.5
