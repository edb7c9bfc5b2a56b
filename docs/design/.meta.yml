# In search results, these pages rank below those for users.
search:
  boost: 0.5
