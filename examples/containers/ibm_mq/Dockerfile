# Built from the root of the repository, because jmsclient is installed from there.
FROM python:3.13-slim AS runtime
# A full runtime, because a reduced one lacks most EBCDIC character sets.
RUN apt-get update \
 && apt-get install -y --no-install-recommends default-jre-headless tini \
 && rm -rf /var/lib/apt/lists/*

FROM runtime AS build
RUN apt-get update && apt-get install -y --no-install-recommends maven
COPY pyproject.toml README.md LICENSE jmsclient_alembic.py jmsclient_pytest.py /src/
COPY jmsclient /src/jmsclient
COPY backends /src/backends
RUN python -m venv /venv \
 && /venv/bin/pip install --no-cache-dir "/src[console,jvm]"
RUN /venv/bin/jmsclient jars ibmmq /jars

FROM runtime
RUN useradd --uid 10001 worker && install -d -o worker /data
COPY --from=build /venv /venv
COPY --from=build /jars /jars
COPY examples/containers/app.py /app/
WORKDIR /app
USER 10001
ENV PATH=/venv/bin:$PATH \
    CLASSPATH=/jars \
    PYTHONUNBUFFERED=1 \
    JMSCLIENT_HTTP=0.0.0.0:8161 \
    JMSCLIENT_CONTROL=/tmp/worker.sock \
    JMSCLIENT_LOG_FORMAT=json
EXPOSE 8161
HEALTHCHECK --interval=30s --timeout=5s CMD ["python", "-c", \
    "import urllib.request as r; r.urlopen('http://127.0.0.1:8161/livez')"]
# As process 1, tini reaps the processes that a handler's subprocess leaves behind.
ENTRYPOINT ["tini", "--"]
CMD ["jmsclient", "run", "app:worker"]
