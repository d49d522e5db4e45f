"""Deposits and withdraws while replicas are killed, and compares the application's books with the cluster's."""

from concurrent.futures import ThreadPoolExecutor

from cluster import Cluster
from harness import Application, State, until
from network import Balancer

BUDGET = "application"
PAYMENT_MAX_SAT = 20_000
ROUNDS = 6
# How long the receiver holds the payments during which a replica is killed.
HOLD_MS = 12_000


class Scenario:
    def __init__(self, application: Application, cluster: Cluster, balancer: Balancer) -> None:
        self._application, self._cluster, self._balancer = application, cluster, balancer
        self._deposits_sat: list[int] = []
        self._withdrawals: dict[str, State] = {}

    def run(self) -> str:
        """Returns a summary, or raises an error if the books differ."""
        self._application.open_account()
        self._finish_deposit(self._request_deposit(200_000))
        self._withdraw(self._cluster.foreign_invoice(1_000), State.PAID)
        self._withdraw(self._cluster.foreign_invoice(1_001, "no-route"), State.REFUNDED)
        self._withdraw(self._cluster.foreign_invoice(PAYMENT_MAX_SAT + 1), State.REFUNDED)
        interrupted = sum(self._kill_round(number) for number in range(ROUNDS))
        assert interrupted >= ROUNDS, f"only {interrupted} withdrawals were in flight at a kill: the machine is too slow"
        return f"{self._compare_books()}; {interrupted} withdrawals were in flight during {ROUNDS} kills"

    def _request_deposit(self, sat: int) -> str:
        self._deposits_sat.append(sat)
        return self._application.request_deposit(sat)

    def _finish_deposit(self, invoice: str) -> None:
        self._cluster.pay(invoice)
        until("the application credits the deposit", lambda: self._application.is_credited(invoice))

    def _withdraw(self, invoice: str, expected: State) -> None:
        self._application.withdraw(invoice)
        assert (state := self._await_end(invoice)) is expected, f"{invoice} ended as {state}, not as {expected}"

    def _await_end(self, invoice: str) -> State:
        """Waits for the application's outcome, which must be the cluster's at that moment already."""
        until("the withdrawal ends", lambda: self._application.withdrawal(invoice) is not State.PENDING)
        state = self._withdrawals[invoice] = self._application.withdrawal(invoice)
        recorded = State(self._cluster.payments()[invoice]["state"])
        assert state is recorded, f"{invoice} is {state} in the application, but {recorded} in the cluster"
        return state

    def _kill_round(self, number: int) -> int:
        """Kills the application's replica, as a follower or as the leader. Returns the number of payments then in flight."""
        cluster, victim = self._cluster, self._balancer.current
        cluster.make_leader(victim if number % 2 else next(other for other in cluster.replicas if other != victim))
        deposit = self._request_deposit(3_000 + number)
        held = [cluster.foreign_invoice(2_000 + number, result, HOLD_MS) for result in ("succeed", "succeed", "refuse")]
        with ThreadPoolExecutor() as pool:
            requests = [pool.submit(self._application.withdraw, invoice) for invoice in held]
            until("the cluster has the withdrawals", lambda: set(held) <= cluster.payments().keys())
            requests.append(pool.submit(cluster.pay, deposit))
            with cluster.killed(victim):
                in_flight = int(cluster.muxcli("payment", "status")["in_flight"])
                for request in requests:
                    request.result()
                until("the application credits the deposit", lambda: self._application.is_credited(deposit))
                for invoice in held:
                    self._await_end(invoice)
                self._finish_deposit(self._request_deposit(500 + number))
                self._withdraw(cluster.foreign_invoice(700 + number), State.PAID)
        return in_flight

    def _compare_books(self) -> str:
        def received_msat() -> int:
            invoices = self._cluster.muxcli("invoice", "list", "--limit=10000")["invoices"]
            return sum(invoice["amount_received_msat"] for invoice in invoices)

        deposited_msat = 1000 * sum(self._deposits_sat)
        until("the cluster has received exactly the deposits", lambda: received_msat() == deposited_msat, 30)
        payments = self._cluster.payments()
        assert {invoice: State(payment["state"]) for invoice, payment in payments.items()} == self._withdrawals
        paid = [(one["amount_msat"], one["fee_msat"]) for one in payments.values() if State(one["state"]) is State.PAID]
        (budget,) = (one for one in self._cluster.muxcli("budget", "list")["budgets"] if one["name"] == BUDGET)
        assert (budget["spent_msat"], budget["reserved_msat"]) == (sum(map(sum, paid)), 0), budget
        expected_msat = deposited_msat - sum(self._application.charge_msat(*payment) for payment in paid)
        balance_msat = self._application.balance_msat()
        assert balance_msat == expected_msat, f"the application has {balance_msat} msat, the cluster implies {expected_msat}"
        refunds = len(payments) - len(paid)
        return f"{len(self._deposits_sat)} deposits, {len(paid)} payouts, {refunds} refunds, balance {balance_msat} msat"
