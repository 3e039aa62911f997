"""The soak test: steady load on every path while a seeded schedule changes the cluster. Start at __main__.py."""
