"""What an application of the XA campaign has sent and received."""

from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Delivery:
    message_id: str
    is_redelivered: bool


class Ledger:
    """The present contents of an application's file. Orders are numbered."""

    def __init__(self, path: Path) -> None:
        self.name = path.stem
        self.is_transacted = self.name != "celery"
        self.has_stopped = False
        self.confirmed: set[int] = set()
        self.rolled_back: set[int] = set()
        self.deliveries: dict[tuple[int, str], list[Delivery]] = defaultdict(list)

        text = path.read_text() if path.exists() else ""
        # The last line may be incomplete.
        for line in text.split("\n")[:-1]:
            self.add(line)
        self.received = {order for order, _ in self.deliveries}

    def add(self, line: str) -> None:
        match line.split():
            case ["confirmed", order]:
                self.confirmed.add(int(order))
            case ["rolled-back", order]:
                self.rolled_back.add(int(order))
            case ["received", order, part, message_id, flag]:
                delivery = Delivery(message_id, flag.lower() == "true")
                self.deliveries[int(order), part].append(delivery)
            case ["stopped"]:
                self.has_stopped = True
            case _:
                raise ValueError(f"{self.name}: invalid line {line!r}")

    def violations(self) -> list[str]:
        found: dict[str, set[int]] = defaultdict(set)
        found["lost"] = self.confirmed - self.received
        found["received after a rollback"] = self.rolled_back & self.received

        # Celery sends a task again if its confirm is missing, so it may run twice.
        if self.is_transacted:
            for (order, _), (first, *others) in self.deliveries.items():
                if any((order, part) not in self.deliveries for part in "ab"):
                    found["received in part"].add(order)
                for other in others:
                    if other.message_id != first.message_id:
                        found["shipped twice"].add(order)
                    elif not (first.is_redelivered or other.is_redelivered):
                        found["repeated without the flag"].add(order)

        return [
            f"{self.name}: {len(orders)} {what}, such as {sorted(orders)[:10]}"
            for what, orders in found.items()
            if orders
        ]

    def summary(self) -> str:
        text = f"{self.name}: {len(self.confirmed)} confirmed"
        if self.is_transacted:
            odd = sum(order % 2 for order in self.confirmed)
            text += f" ({odd} on two connections), {len(self.rolled_back)} rolled back"
        return f"{text}, {len(self.received)} received"
