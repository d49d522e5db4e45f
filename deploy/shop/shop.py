#!/usr/bin/env python3
"""A shop that takes an order, waits for its webhook, refunds it and prints a statement.

In the sandbox:  mux-sandbox run -- python3 shop.py
Elsewhere, set MUXCLI_RPC, MUXCLI_TLS_CERT and MUXCLI_MACAROON, and act as the customer yourself.
"""

import base64
import hmac
import http.client
import http.server
import itertools
import json
import os
import ssl
import subprocess
import time
import uuid
from pathlib import Path
from typing import Any

type Json = dict[str, Any]

PRICE_MSAT = 21_000_000
# The gRPC codes DEADLINE_EXCEEDED, ABORTED and UNAVAILABLE.
TEMPORARY_ERRORS = {4, 10, 14}
REPLICAS = itertools.cycle(os.environ["MUXCLI_RPC"].split(","))
TLS = ssl.create_default_context(cafile=os.environ["MUXCLI_TLS_CERT"])
MACAROON = Path(os.environ["MUXCLI_MACAROON"]).read_bytes().hex()
SANDBOX = os.environ.get("MUX_SANDBOX")


def call(path: str, body: Json | None = None, key: str | None = None) -> Json:
    """Calls the replicas in turn until one answers. A key makes a write safe to repeat."""
    headers = {"Grpc-Metadata-macaroon": MACAROON, "Content-Type": "application/json"}
    if key:
        headers["Idempotency-Key"] = key
    deadline = time.monotonic() + 300
    while True:
        connection = http.client.HTTPSConnection(next(REPLICAS), context=TLS, timeout=15)
        try:
            connection.request("POST" if body else "GET", f"/mux/v1/{path}", json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            answer: Json = json.load(response)
            if response.status == 200:
                return answer
            if answer["code"] not in TEMPORARY_ERRORS:
                raise RuntimeError(f"{path} was refused: {answer['message']}")
            problem = answer["message"]
        except (OSError, http.client.HTTPException) as error:
            problem = error
        finally:
            connection.close()
        if time.monotonic() > deadline:
            raise TimeoutError(f"{path} has an unknown outcome, so repeat it later with the same key: {problem}")
        time.sleep(0.2)


class Receiver(http.server.BaseHTTPRequestHandler):
    """Records the orders that signed webhooks report as paid. An event can arrive more than once."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        event_id, sent = self.headers["webhook-id"], self.headers["webhook-timestamp"]
        expected = "v1," + base64.b64encode(hmac.digest(webhook_key, f"{event_id}.{sent}.".encode() + body, "sha256")).decode()
        is_signed = any(hmac.compare_digest(expected, given) for given in self.headers.get("webhook-signature", "").split())
        is_genuine = is_signed and abs(time.time() - int(sent)) < 300
        if is_genuine and (event := json.loads(body))["type"] == "invoice.settled":
            paid_msat[event["data"]["reference"]] = event["data"]["amount_msat"]
        self.send_response(204 if is_genuine else 400)
        self.end_headers()


def refund(order: str, attempt: int, destination: str) -> Json:
    """Returns the payment when it has ended. Store the arguments first, so that a restart repeats the same call."""
    request = {"destination": destination, "amount_msat": str(paid_msat[order]), "reference": order}
    while True:
        payment = call("pay", request, key=f"refund-{order}-{attempt}")
        if payment["state"] != "OUTGOING_PAYMENT_STATE_IN_FLIGHT":
            return payment


def show_to_customer(invoice: str) -> None:
    print(f"Pay this invoice: {invoice}", flush=True)
    if SANDBOX:
        subprocess.run([SANDBOX, "pay", invoice], check=True, stdout=subprocess.DEVNULL)


def ask_for_destination(attempt: int) -> str:
    if not SANDBOX:
        return input("Enter an invoice, an offer or a Lightning address for the refund:\n")
    # The simulated customer's first invoice cannot be paid.
    result = "refuse" if attempt == 1 else "succeed"
    return subprocess.check_output([SANDBOX, "invoice", f"--amount-msat={PRICE_MSAT}", f"--result={result}"], text=True).strip()


# A real shop registers its webhook once, and keeps the secret and the orders in its database.
server = http.server.HTTPServer(("127.0.0.1", 0), Receiver)
webhook = call("webhooks", {"url": f"http://127.0.0.1:{server.server_port}/", "event_types": ["invoice.settled"]})
webhook_key = base64.b64decode(webhook["secret"].removeprefix("whsec_"))
paid_msat: dict[str, int] = {}

order = f"order-{uuid.uuid7()}"
invoice = call("invoices", {"amount_msat": str(PRICE_MSAT), "description": "Tea", "reference": order}, key=order)
show_to_customer(invoice["payment_request"])
while order not in paid_msat:
    server.handle_request()
call("webhook/remove", {"id": webhook["webhook"]["id"]})
server.server_close()
print(f"Received {paid_msat[order]} msat for {order}")

# Only a payment that has FAILED is tried again with a new key.
for attempt in itertools.count(1):
    payment = refund(order, attempt, ask_for_destination(attempt))
    if payment["state"] == "OUTGOING_PAYMENT_STATE_SUCCEEDED":
        break
    print(f"The refund failed: {payment['failure']}")
print(f"Refunded {payment['amount_msat']} msat for {payment['reference']}")

total = call("statement")["total"]
print(f"Statement: received {total['received_msat']} msat, sent {total['sent_msat']} msat, fees {total['routing_fee_msat']} msat")
