"""Injects faults and checks the dashboards' queries and the alerts. The tests share one cluster and run in order."""

import contextlib
import hashlib
import math
import subprocess

import pytest
from stack import PROXY, REPLICAS, Stack, until

from chartlib.monitoring import dashboards

NO_STREAM = ("front-nodes", "Time without an interceptor stream")
# The values of the Replicas and Proxies panels.
DOWN, NOT_READY, FOLLOWER, LEADER = range(4)
HOLDS_STREAM = 2
# The values of the Firewalls panel.
OBSERVING, ENFORCING, DEGRADED = range(3)


def shows(stack, dashboard, title, legend, condition):
    def check():
        value = stack.panel(dashboard, title).get(legend)
        return value is not None and condition(value)

    until(f"{title} shows the expected value for {legend!r}", check)


def queries():
    for dashboard in dashboards().values():
        for panel in dashboard["panels"]:
            for target in panel["targets"]:
                yield panel["title"], target["expr"]


@contextlib.contextmanager
def killed(stack, *names):
    stack.kill(*names)
    try:
        yield
    finally:
        for name in names:
            stack.start(name)


def followers(stack):
    return [name for name, state in stack.panel("cluster", "Replicas").items() if state == FOLLOWER]


@pytest.fixture(autouse=True)
def healthy(stack):
    """Waits until the cluster has recovered from the previous test."""
    until("one leader and two followers", lambda: len(followers(stack)) == 2)
    until("both streams are held", lambda: stack.query("sum(mux_lnd_stream_up) == 2"))
    until("no alert fires", lambda: not stack.alerts())


@pytest.fixture
def shop(stack):
    # A new shop for each test, because its payers avoid a node that failed.
    stack.start_shop()
    yield
    stack.kill("shop")


def test_a_payment_is_counted_once_despite_replicas_and_a_restart(stack):
    def received():
        return stack.query("sum(mux_received_msat_total) == 1000000")

    subprocess.run(stack.demo("pay", stack.muxcli("invoice", "add", "1000sat")["payment_request"]), check=True, timeout=60)
    until("the payment is counted", received)
    shows(stack, "payments", "Received", "", lambda sat: sat >= 1000)
    idle = {series["metric"]["instance"] for series in stack.query("mux_received_msat_total == 0")}
    follower = min(idle & set(followers(stack)))
    with killed(stack, follower):
        shows(stack, "cluster", "Replicas", follower, lambda state: state == DOWN)
        assert stack.panel("cluster", "Ready replicas") == {"": 2}
        shows(stack, "payments", "Available", "cluster", lambda available: available == 1)
    shows(stack, "cluster", "Replicas", follower, lambda state: state >= FOLLOWER)
    assert received()


def test_every_panel_has_data_and_a_single_failed_payment_shows(stack, shop, tmp_path):
    stack.muxcli("backup", "save", str(tmp_path / "backup"))
    payment_hash = hashlib.sha256(b"held").hexdigest()
    invoice = stack.muxcli("invoice", "hold", "--hash", payment_hash, "500sat")
    stack.start("payer", *stack.demo("pay", invoice["payment_request"]))

    def empty():
        with pytest.raises(subprocess.CalledProcessError):
            stack.muxcli("invoice", "show", "11" * 32)
        values = ((title, stack.query(stack.substitute(query))) for title, query in queries())
        missing = {title for title, found in values if all(math.isnan(float(series["value"][1])) for series in found)}
        print("without data:", missing)
        # This cluster has no offers.
        unused = {title for title, query in queries() if "mux_offer" in query or "mux_proxy_onion" in query}
        return missing - unused - {"Voters by zone"}  # Zones come from Kubernetes.

    until("every panel has data", lambda: not empty())
    # These depend on the machine that runs the test.
    of_machine = {"MuxRoomEnds", "MuxSlow", "MuxJournalVolatile"}
    until("no other alert is pending", lambda: stack.alerts("pending|firing") <= of_machine)
    assert not stack.alerts()
    assert set(stack.panel("cluster", "Replication lag")) == set(REPLICAS)
    assert stack.panel("payments", "Availability") == {"": 1}
    assert stack.panel("payments", "Settled, of answered HTLCs") == {"": 1}
    assert [title for title, query in queries() if stack.query(stack.substitute(query, namespace="other"))] == []

    stack.muxcli("invoice", "cancel", payment_hash)
    shows(stack, "payments", "HTLC results", "failed", lambda rate: rate > 0)
    assert stack.panel("payments", "Settled, of answered HTLCs")[""] < 1


def test_an_outgoing_payment_shows_and_uses_up_its_budget(stack: Stack) -> None:
    # The paying node can spend only what it has received beyond its channel reserve of 0.1 BTC.
    deposit = stack.muxcli("invoice", "add", "0.11btc")["payment_request"]
    subprocess.run([stack.programs / "demo", "pay", f"--lnd={stack.control['bob']}", deposit], check=True, timeout=60)
    invoice = subprocess.check_output([stack.programs / "demo", "invoice", "--amount-msat=950000"], text=True).strip()
    fee_msat = stack.muxcli("pay", invoice, "--yes", macaroon="shop")["fee_msat"]
    root_key = str(stack.muxcli("budget", "list")["budgets"][0]["root_key_id"])
    shows(stack, "payments", "Outgoing payments", "succeeded", lambda rate: rate > 0)
    shows(stack, "payments", "Sent per second", "sent", lambda rate: rate > 0)
    shows(stack, "payments", "Budget use", root_key, lambda share: math.isclose(share, (950_000 + fee_msat) / 1e6))
    until("MuxBudgetNearlyUsed is pending", lambda: "MuxBudgetNearlyUsed" in stack.alerts("pending"))
    stack.muxcli("budget", "set", "shop", "--per-day=10000sat", macaroon="budget-admin")
    until("MuxBudgetNearlyUsed is inactive", lambda: "MuxBudgetNearlyUsed" not in stack.alerts("pending|firing"))


def test_a_failing_webhook_receiver_shows(stack, shop):
    stack.receiver.status = 500
    try:
        shows(stack, "payments", "Webhook deliveries", "failed", lambda rate: rate > 0)
        shows(stack, "payments", "Oldest undelivered webhook event", "age", lambda seconds: seconds > 2)
    finally:
        stack.receiver.status = 204
    shows(stack, "payments", "Oldest undelivered webhook event", "age", lambda seconds: seconds < 2)


def test_the_firewall_shows_its_mode_and_an_unwritable_state_directory(stack: Stack) -> None:
    shows(stack, "firewall", "Firewalls", PROXY, lambda state: state == OBSERVING)
    stack.firewall_state.write_text("not a directory")
    try:
        stack.muxcli("firewall", "settings", "--enforce=true")
        shows(stack, "firewall", "Firewalls", PROXY, lambda state: state == DEGRADED)
        until("MuxFirewallDegraded is pending", lambda: "MuxFirewallDegraded" in stack.alerts("pending"))
    finally:
        stack.firewall_state.unlink()
    shows(stack, "firewall", "Firewalls", PROXY, lambda state: state == ENFORCING)


def test_the_receivable_amount_follows_the_front_nodes(stack: Stack) -> None:
    receivable, after_loss = ("front-nodes", "Largest receivable payment"), "after losing one node"
    shows(stack, *receivable, after_loss, lambda sat: sat > 0)
    both = stack.panel(*receivable)["now"]
    stack.muxcli("front-node", "disable", "bob")
    try:
        shows(stack, *receivable, after_loss, lambda sat: sat == 0)
        shows(stack, *receivable, "now", lambda sat: 0 < sat < both)
        until("MuxReceivableLow is inactive", lambda: "MuxReceivableLow" not in stack.alerts("pending|firing"))
    finally:
        stack.muxcli("front-node", "enable", "bob")
    shows(stack, *receivable, after_loss, lambda sat: sat > 0)


def test_a_lost_lnd_shows_and_fires_an_alert(stack, shop):
    shows(stack, *NO_STREAM, "bob", lambda seconds: seconds == 0)
    with killed(stack, "bob"):
        shows(stack, *NO_STREAM, "bob", lambda seconds: seconds >= 10)
        until("MuxNoStream fires", lambda: "MuxNoStream" in stack.alerts())
        assert stack.panel("payments", "Available") == {"cluster": 1}
    until("MuxNoStream ends", lambda: "MuxNoStream" not in stack.alerts())
    shows(stack, *NO_STREAM, "bob: reconnects", lambda seconds: seconds > 0)


def test_a_killed_proxy_shows(stack, shop):
    with killed(stack, "standby"):
        shows(stack, "proxies", "Standbys", PROXY, lambda count: count == 0)
        with killed(stack, PROXY):
            shows(stack, "proxies", "Proxies", PROXY, lambda state: state == DOWN)
            shows(stack, *NO_STREAM, "alice", lambda seconds: seconds > 0)
        shows(stack, "proxies", "Proxies", PROXY, lambda state: state == HOLDS_STREAM)
    shows(stack, "proxies", "Standbys", PROXY, lambda count: count == 1)


def test_a_quorum_outage_shows_and_fires_an_alert(stack, shop):
    (survivor, *others) = sorted(REPLICAS, key=followers(stack).__contains__, reverse=True)
    shows(stack, *NO_STREAM, "bob", lambda seconds: seconds == 0)
    failed = stack.panel("payments", "Failed API calls")[""]
    with killed(stack, *others):
        shows(stack, "payments", "Available", "cluster", lambda available: available == 0)
        shows(stack, "cluster", "Replicas", survivor, lambda state: state == NOT_READY)
        shows(stack, "payments", "Failed API calls", "", lambda count: count > failed + 1)
        shows(stack, "payments", "Received per second", "received", lambda rate: rate == 0)
        with killed(stack, survivor):
            until("no replica is scraped", lambda: not stack.query("mux_ready"))
            assert stack.panel("payments", "Available") == {"cluster": 0}
            assert stack.panel("cluster", "Quorum") == {"": 0}
            shows(stack, *NO_STREAM, "bob", lambda seconds: seconds >= 10)
            until("MuxNoQuorum fires", lambda: "MuxNoQuorum" in stack.alerts())
    until("all alerts end", lambda: not stack.alerts())
    shows(stack, "payments", "Available", "cluster", lambda available: available == 1)
    shows(stack, "payments", "Received per second", "received", lambda rate: rate > 0)
    shows(stack, *NO_STREAM, "bob", lambda seconds: seconds == 0)
    assert stack.panel("payments", "Availability")[""] < 0.95
