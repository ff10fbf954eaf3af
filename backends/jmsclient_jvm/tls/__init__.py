"""TLS for Java clients: the URL's parameters, PEM files as Java key stores, and the causes of failed handshakes."""
