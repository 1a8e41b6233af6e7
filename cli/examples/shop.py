"""A ticket shop. Usage: shop.py buy SEAT EMAIL | sales | work"""

import logging
import sys

from client import Rejected, call
from worker import work

SHOP = "shop/"


def buy(seat, email):
    """Takes the seat, orders its ticket and records the sale: all three, or none."""
    key, sale = f"{SHOP}seats/{seat}", {"seat": seat, "email": email}
    operations = [
        {"op": "check", "key": key, "absent": True},
        {"op": "put", "key": key, "value": email},
        {"op": "add", "namespace": SHOP, "queue": "tickets", "id": seat, "data": sale},
        {"op": "append", "namespace": SHOP, "stream": "sales", "events": [sale]},
    ]
    try:
        call("POST", "transactions", operations)
    except Rejected as error:
        if error.code == "LOST":
            sys.exit(f"{seat} is taken")
        raise
    print(f"{seat} is yours")


def print_sales():
    position = 0
    while position is not None:
        page = call("GET", "streams/sales", namespace=SHOP, **{"from": position})
        for item in page["events"]:
            print(item["event"]["seat"], item["event"]["email"])
        position = page.get("next")


def send_ticket(job, lost):
    """Stands in for a mail server."""
    seat, email = job["data"]["seat"], job["data"]["email"]
    if "@" not in email:
        raise ValueError(f"{email} is not an address")
    print(f"sent the ticket for {seat} to {email}", flush=True)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    match sys.argv[1:]:
        case ["buy", seat, email]:
            buy(seat, email)
        case ["sales"]:
            print_sales()
        case ["work"]:
            work("tickets", send_ticket, namespace=SHOP)
        case _:
            sys.exit(__doc__)
