"""Uses SQLite and the embedded broker, unless PGDATABASE and JMSCLIENT_URL are set."""

import os

SECRET_KEY = "only for this example"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["jmsclient.contrib.django", "shop"]

if name := os.environ.get("PGDATABASE"):  # the driver reads PGHOST, PGPORT, PGUSER and PGPASSWORD
    DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": name, "CONN_MAX_AGE": 600}}
else:
    DATABASES = {
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": "shop.db",
            "OPTIONS": {"transaction_mode": "IMMEDIATE"},
            "TEST": {"NAME": "test_shop.db"},
        }
    }

JMSCLIENT = {"URL": os.environ.get("JMSCLIENT_URL", "embedded:?store=broker.db"), "NAMESPACE": "shop"}
