"""An empty module, because the tables have no models. Django sends `post_migrate` only to apps that have this module."""
