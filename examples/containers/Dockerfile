# Built from the root of the repository, because jmsclient is installed from there.
FROM python:3.13-slim AS build
COPY pyproject.toml README.md LICENSE jmsclient_alembic.py jmsclient_pytest.py /src/
COPY jmsclient /src/jmsclient
COPY backends /src/backends
RUN python -m venv /venv \
 && /venv/bin/pip install --no-cache-dir "/src[console,redis]"

FROM python:3.13-slim
RUN apt-get update \
 && apt-get install -y --no-install-recommends tini \
 && rm -rf /var/lib/apt/lists/*
RUN useradd --uid 10001 worker
COPY --from=build /venv /venv
COPY examples/containers/app.py /app/
WORKDIR /app
USER 10001
ENV PATH=/venv/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    JMSCLIENT_HTTP=0.0.0.0:8161 \
    JMSCLIENT_CONTROL=/tmp/worker.sock \
    JMSCLIENT_LOG_FORMAT=json
EXPOSE 8161
HEALTHCHECK --interval=30s --timeout=5s CMD ["python", "-c", \
    "import urllib.request as r; r.urlopen('http://127.0.0.1:8161/livez')"]
# As process 1, tini reaps the processes that a handler's subprocess leaves behind.
ENTRYPOINT ["tini", "--"]
# The exec form, so that SIGTERM reaches the worker and not a shell.
CMD ["jmsclient", "run", "app:worker"]
