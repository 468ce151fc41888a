# For deploy/check: the recipe of docs/deploying.md.
preset: one-redis
