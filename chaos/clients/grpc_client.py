"""An application with lnd-grpc-client, from PyPI: makes, holds and follows invoices, and loses its replica meanwhile."""

import hashlib
import os
import signal
import time
from pathlib import Path

import grpc
from cluster import Cluster, step
from following import Change, through_a_kill
from lndgrpc import LNDClient
from lndgrpc.common import invoices as invoicesrpc
from lndgrpc.common import ln as lnrpc

OPEN, SETTLED, CANCELED, ACCEPTED = range(4)


def connect(cluster, at):
    address = cluster.replicas[at]["grpc"]
    return LNDClient(address, cert_filepath=cluster.certificate, macaroon_filepath=cluster.macaroon("admin"))


def looks_around(lnd):
    step("get_state, get_info, channel_balance, wallet_balance")
    assert lnd.get_state().state == 4, "SERVER_ACTIVE"
    info = lnd.get_info()
    assert info.synced_to_chain and info.chains[0].chain == "bitcoin", info
    assert lnd.channel_balance().remote_balance.sat > 0
    assert lnd.wallet_balance().total_balance == 0


def is_paid(cluster, lnd):
    step("add_invoice, decode_pay_req, lookup_invoice, list_invoices")
    made = lnd.add_invoice(2500, "tea")
    decoded = lnd.decode_pay_req(made.payment_request)
    assert (decoded.payment_hash, decoded.num_satoshis, decoded.description) == (made.r_hash.hex(), 2500, "tea")
    cluster.pay(made.payment_request, parts=2)
    while (invoice := lnd.lookup_invoice(made.r_hash.hex())).state != SETTLED:
        time.sleep(0.05)
    assert (invoice.amt_paid_sat, len(invoice.htlcs)) == (2500, 2)
    assert lnd.list_invoices(reversed=True, num_max_invoices=1).invoices == [invoice]


def holds(cluster, lnd):
    """The client has no methods for hold invoices, but LND's definitions."""
    calls = lnd._invoices_stub
    for ends_as in (SETTLED, CANCELED):
        step(f"AddHoldInvoice, SubscribeSingleInvoice, {'SettleInvoice' if ends_as == SETTLED else 'CancelInvoice'}")
        preimage = os.urandom(32)
        payment_hash = hashlib.sha256(preimage).digest()
        made = calls.AddHoldInvoice(invoicesrpc.AddHoldInvoiceRequest(hash=payment_hash, value=1000))
        changes = calls.SubscribeSingleInvoice(invoicesrpc.SubscribeSingleInvoiceRequest(r_hash=payment_hash))
        paying = cluster.begin_payment(made.payment_request)
        assert [next(changes).state, next(changes).state] == [OPEN, ACCEPTED]
        if ends_as == SETTLED:
            calls.SettleInvoice(invoicesrpc.SettleInvoiceMsg(preimage=preimage))
        else:
            calls.CancelInvoice(invoicesrpc.CancelInvoiceMsg(payment_hash=payment_hash))
        assert next(changes).state == ends_as
        assert (paying.wait(30) == 0) == (ends_as == SETTLED)


class Shop:
    """What follows all invoices at one replica."""

    def __init__(self, lnd):
        self._lnd = lnd

    def add(self):
        # The client prints that a replica is not available, and returns nothing.
        made = self._lnd.add_invoice(21)
        if made is None:
            raise ConnectionError
        return made.r_hash.hex(), made.payment_request

    def changes(self, add_index, settle_index):
        for invoice in self._lnd.subscribe_invoices(add_index, settle_index):
            yield Change(invoice.state == SETTLED, invoice.r_hash.hex(), invoice.add_index, invoice.settle_index)


def leaves_a_silent_replica(cluster):
    """With the manual's settings. A paused process closes no connection, like a machine that has died."""
    step("keepalive: a call moves on from a replica that is silent")
    options = [("grpc.keepalive_time_ms", 10_000), ("grpc.keepalive_timeout_ms", 5_000), ("grpc.http2.ping_timeout_ms", 5_000)]
    options += [("grpc.keepalive_permit_without_calls", 1), ("grpc.http2.max_pings_without_data", 0)]
    options += [("grpc.lb_policy_name", "round_robin"), ("grpc.ssl_target_name_override", "localhost")]
    target = "ipv4:" + ",".join(replica["grpc"] for replica in cluster.replicas[1:])
    credentials = grpc.ssl_channel_credentials(Path(cluster.certificate).read_bytes())
    with grpc.secure_channel(target, credentials, options) as channel:
        call = channel.unary_unary("/lnrpc.Lightning/AddInvoice", lnrpc.Invoice.SerializeToString)

        def add():
            try:
                call(lnrpc.Invoice(value=1), metadata=[("macaroon", cluster.macaroon_hex("admin"))], timeout=2)
            except grpc.RpcError:
                return False
            return True

        assert all(add() for _ in range(10))
        os.kill(cluster.replicas[2]["pid"], signal.SIGSTOP)
        try:
            deadline = time.monotonic() + 45
            while not all(add() for _ in range(10)):
                assert time.monotonic() < deadline, "the client still calls the silent replica"
        finally:
            os.kill(cluster.replicas[2]["pid"], signal.SIGCONT)


def main():
    cluster = Cluster()
    first, second = connect(cluster, 0), connect(cluster, 1)
    looks_around(first)
    is_paid(cluster, first)
    holds(cluster, first)
    leaves_a_silent_replica(cluster)
    known = first.list_invoices(num_max_invoices=1000).invoices
    place = [max(invoice.add_index for invoice in known), max(invoice.settle_index for invoice in known)]
    through_a_kill(cluster, place, Shop(first), Shop(second), (ConnectionError, grpc.RpcError))


main()
