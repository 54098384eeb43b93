"""The client libraries: their frameworks, acknowledgement modes and URLs."""

from dataclasses import dataclass
from enum import Enum

# The kinds of URL. With the first two, the application or its framework reconnects.
BALANCER = "balancer"
HOST_LIST = "host-list"
FAILOVER = "failover"
# The client's own failover, without the options that the manual adds.
DEFAULT_FAILOVER = "default-failover"
RECONNECTING_URLS = (FAILOVER, DEFAULT_FAILOVER)
PLAIN_URLS = {BALANCER: "{}", HOST_LIST: "{}"}


class Resend(Enum):
    """What a client does by itself with a send whose confirm was lost."""

    NEVER = "it reports the failure"
    NUMBERED = "it sends again, and the same node recognizes the copy"
    BLINDLY = "it sends again, and nothing marks the copy"


@dataclass(frozen=True)
class Client:
    name: str
    weight: int
    runtime: str
    frameworks: list[str]
    modes: list[str]
    # The template for one address, and those around the addresses for each kind of URL.
    address: str
    urls: dict[str, str]
    separator: str = ","
    resend_with_failover: Resend = Resend.NEVER
    resend_without_failover: Resend = Resend.NEVER
    # The modes in which it releases a message on which a listener has thrown.
    releasing_modes: tuple[str, ...] = ()

    def format_url(self, kind: str, addresses: list[str]) -> str:
        joined = self.separator.join(map(self.address.format, addresses))
        return self.urls[kind].format(joined)


@dataclass(frozen=True)
class Framework:
    # A Java class, or a script in apps/python.
    program: str
    weight: int = 1
    # Whether the framework owns the connection and acknowledges for the application.
    is_container: bool = False
    # The modes in which it does not redeliver after a listener's exception.
    forgetful_modes: tuple[str, ...] = ()


AUTOMATIC = ("auto", "dups-ok", "optimized")
FRAMEWORKS = {
    "listener": Framework("PlainJms", weight=8),
    "polling": Framework("PlainJms", weight=3, forgetful_modes=AUTOMATIC),
    "spring": Framework(
        "SpringJms", weight=3, is_container=True, forgetful_modes=AUTOMATIC
    ),
    "camel-jms": Framework("CamelRoute", is_container=True, forgetful_modes=AUTOMATIC),
    "camel-sjms": Framework(
        "CamelRoute", is_container=True, forgetful_modes=(*AUTOMATIC, "client")
    ),
    "spring-amqp": Framework("SpringAmqp", is_container=True),
    "pika": Framework("pika_app.py"),
    "celery": Framework(
        "celery_app.py", is_container=True, forgetful_modes=("auto", "late")
    ),
    "stomp": Framework("stomp_app.py"),
    "rust": Framework("packhorse-ledger-app"),
}

JMS_FRAMEWORKS = ["listener", "polling", "spring", "camel-jms", "camel-sjms"]
JMS_MODES = ["auto", "dups-ok", "client", "transacted"]


def activemq(name: str, runtime: str) -> Client:
    return Client(
        name,
        weight=6,
        runtime=runtime,
        frameworks=JMS_FRAMEWORKS,
        modes=[*JMS_MODES, "individual", "optimized"],
        address="tcp://{}",
        urls={
            BALANCER: "{}",
            HOST_LIST: "failover:({})?maxReconnectAttempts=0",
            FAILOVER: "failover:({})?maxReconnectDelay=500",
            DEFAULT_FAILOVER: "failover:({})",
        },
        resend_with_failover=Resend.NUMBERED,
    )


CLIENTS = [
    activemq("activemq5", "javax"),
    activemq("activemq6", "jakarta"),
    Client(
        "core",
        weight=5,
        runtime="jakarta",
        frameworks=JMS_FRAMEWORKS,
        modes=[*JMS_MODES, "individual", "none"],
        address="tcp://{}",
        urls={
            BALANCER: "{}?useTopologyForLoadBalancing=false",
            HOST_LIST: "({})?useTopologyForLoadBalancing=false",
            FAILOVER: "({})?ha=true&reconnectAttempts=3&failoverAttempts=-1",
            DEFAULT_FAILOVER: "({})?ha=true&reconnectAttempts=-1",
        },
    ),
    Client(
        "qpid",
        weight=5,
        runtime="jakarta",
        frameworks=JMS_FRAMEWORKS,
        modes=[*JMS_MODES, "individual", "none"],
        address="amqp://{}",
        urls={
            BALANCER: "{}",
            HOST_LIST: "failover:({})?failover.maxReconnectAttempts=0&failover.startupMaxReconnectAttempts=-1",
            FAILOVER: "failover:({})?failover.maxReconnectDelay=500",
            DEFAULT_FAILOVER: "failover:({})",
        },
        resend_with_failover=Resend.BLINDLY,
        releasing_modes=AUTOMATIC,
    ),
    Client(
        "spring-amqp",
        weight=2,
        runtime="jakarta",
        frameworks=["spring-amqp"],
        modes=["auto", "individual", "transacted", "none"],
        address="{}",
        urls=PLAIN_URLS,
    ),
    Client(
        "pika",
        weight=2,
        runtime="python",
        frameworks=["pika"],
        modes=["client", "individual", "transacted", "none"],
        address="amqp://{}",
        urls=PLAIN_URLS,
    ),
    Client(
        "celery",
        weight=1,
        runtime="python",
        frameworks=["celery"],
        modes=["auto", "late"],
        address="amqp://{}",
        urls=PLAIN_URLS,
        separator=";",
        resend_without_failover=Resend.BLINDLY,
    ),
    Client(
        "stomp",
        weight=2,
        runtime="python",
        frameworks=["stomp"],
        modes=["client", "individual", "transacted", "none"],
        address="{}",
        urls=PLAIN_URLS,
    ),
    Client(
        "rust",
        weight=2,
        runtime="rust",
        frameworks=["rust"],
        modes=["auto", "client", "individual", "transacted"],
        address="amqp://{}",
        urls={
            BALANCER: "{}?reconnect=false",
            FAILOVER: "{}?reconnect_timeout=never",
            DEFAULT_FAILOVER: "{}",
        },
        resend_with_failover=Resend.NUMBERED,
    ),
]
