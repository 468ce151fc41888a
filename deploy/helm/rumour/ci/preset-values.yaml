# For deploy/check: the recipe of docs/operate/deploying.md.
preset: one-redis
