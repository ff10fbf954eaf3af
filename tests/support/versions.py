"""The versions of the servers and clients that the tests download. The other servers are those of the installed Debian.

A Maven file of the tests names a version as `${NAME}`. JMSCLIENT_TEST_OLDEST=1 selects the oldest version of each range.
"""

import os
from typing import NamedTuple

OLDEST = os.environ.get("JMSCLIENT_TEST_OLDEST") == "1"


class Range(NamedTuple):
    oldest: str
    newest: str

    @property
    def selected(self) -> str:
        return self.oldest if OLDEST else self.newest


ARTEMIS_RANGE = Range("2.40.0", "2.58.0")
ARTEMIS_CLIENT_RANGE = Range("2.40.0", "2.58.0")
CLASSIC_RANGE = Range("6.1.7", "6.4.0")
IBM_MQ_RANGE = Range("9.4.2.0", "10.0.1.0")

# Brokers
ARTEMIS = ARTEMIS_RANGE.selected
ARTEMIS_GROUP = "org.apache.activemq" if OLDEST else "org.apache.artemis"  # the Maven group changed in 2.50
BROKER_J = "9.2.1"
CLASSIC = CLASSIC_RANGE.selected
CLASSIC_5 = "5.16.7"
CLASSIC_JAAS = CLASSIC_RANGE.oldest  # only its classes for users and groups are used, and Maven lacks the newest version
ELASTICMQ = "1.6.11"
OPENMQ = "6.5.0"
RABBITMQ_4_DEBIAN = "trixie"
RABBITMQ = "4.2"
RABBITMQ_NEWEST = "4.3"
WILDFLY = "35.0.1.Final"

# Databases, for `.ci/run --full`
MYSQL = "9.6"
POSTGRESQL = "18"
REDIS = "8"

# Java clients. ARTEMIS_CLIENT_NEWEST, OPENWIRE_CLIENT and IBM_MQ_NEWEST are those that `jmsclient jars` fetches.
ARTEMIS_CLIENT = ARTEMIS_CLIENT_RANGE.selected
ARTEMIS_CLIENT_NEWEST = ARTEMIS_CLIENT_RANGE.newest
ARTEMIS_JAVAX_CLIENT = "2.19.1"
FSCONTEXT = "4.6-b01"
IBM_MQ = IBM_MQ_RANGE.selected
IBM_MQ_OLDEST, IBM_MQ_NEWEST = IBM_MQ_RANGE
JACKSON = "2.19.1"
JEDIS = "5.2.0"
OPENWIRE_CLIENT = "6.4.0"
OPENWIRE_JAVAX_CLIENT = "5.16.8"
POSTGRESQL_JDBC = "42.7.5"
QPID_JMS = "2.10.0"
SLF4J = "2.0.17"
SPRING = "6.2.5"
SQS_CLIENT = "2.1.4"

# Other clients
PROTON = "0.40.0"
RHEA = "3.0.5"
