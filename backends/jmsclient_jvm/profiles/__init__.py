"""The table of vendor profiles."""

from __future__ import annotations

from collections.abc import Iterable

from jmsclient_jvm.profiles.activemq import ArtemisProfile, OpenWireProfile
from jmsclient_jvm.profiles.base import Profile
from jmsclient_jvm.profiles.generic import GenericProfile
from jmsclient_jvm.profiles.ibm_mq import IbmMqProfile
from jmsclient_jvm.profiles.openmq import OpenMqProfile
from jmsclient_jvm.profiles.sqs import SqsProfile
from jmsclient_jvm.profiles.tibco_ems import TibcoEmsProfile
from jmsclient_jvm.profiles.universal_messaging import UniversalMessagingProfile
from jmsclient_jvm.profiles.weblogic import WebLogicProfile

PROFILES: tuple[type[Profile], ...] = (
    ArtemisProfile,  # Artemis is matched before OpenWire, because both clients are in packages under `org.apache.activemq`.
    OpenWireProfile,
    OpenMqProfile,
    IbmMqProfile,
    WebLogicProfile,
    UniversalMessagingProfile,
    TibcoEmsProfile,
    SqsProfile,
)


def profile_for_scheme(scheme: str) -> Profile:
    """Return the profile for a vendor's URL scheme, or the base `Profile` for any other scheme."""
    return next((profile for profile in PROFILES if scheme in profile.schemes), Profile)()


def profile_for_factory(class_names: Iterable[str]) -> Profile:
    """Return the profile for a factory's class or one of its base classes, or else `GenericProfile`."""
    return next((profile for name in class_names for profile in PROFILES if name.startswith(profile.packages)), GenericProfile)()
