"""One application's user, who notes each deposit and withdrawal and compares them with the cluster's books."""

from typing import Any

from cluster import Cluster
from harness import Application, State, until


class User:
    def __init__(self, name: str, application: Application, cluster: Cluster) -> None:
        self.name, self.application, self._cluster = name, application, cluster
        self._deposits_msat: list[int] = []
        self._withdrawals: dict[str, State] = {}

    def muxcli(self, *arguments: str) -> Any:
        """Runs a command with the application's macaroon, which must show nothing of the other application."""
        return self._cluster.muxcli(*arguments, application=self.name)

    def payments(self) -> dict[str, Any]:
        """Returns the outgoing payments by invoice. No invoice may have two."""
        payments = self.muxcli("payment", "list", "--limit=10000")["payments"]
        by_invoice = {payment["payment_request"]: payment for payment in payments}
        assert len(by_invoice) == len(payments), f"{self.name} sent an invoice twice"
        return by_invoice

    def request_deposit(self, sat: int) -> str:
        self._deposits_msat.append(1000 * sat)
        return self.application.request_deposit(sat)

    def await_credit(self, invoice: str) -> None:
        until(f"{self.name} credits the deposit", lambda: self.application.is_credited(invoice))

    def deposit(self, sat: int) -> None:
        invoice = self.request_deposit(sat)
        self._cluster.pay(invoice)
        self.await_credit(invoice)

    def withdraw(self, invoice: str, expected: State) -> None:
        self.application.withdraw(invoice)
        assert (state := self.await_end(invoice)) is expected, f"{invoice} ended in {self.name} as {state}, not as {expected}"

    def await_end(self, invoice: str) -> State:
        """Waits for the application's outcome, which must be the cluster's at that moment already."""
        until(f"the withdrawal ends in {self.name}", lambda: self.application.withdrawal(invoice) is not State.PENDING)
        state = self._withdrawals[invoice] = self.application.withdrawal(invoice)
        recorded = State(self.payments()[invoice]["state"])
        assert state is recorded, f"{invoice} is {state} in {self.name}, but {recorded} in the cluster"
        return state

    def compare_books(self) -> str:
        """Returns a summary, or raises an error if the invoices, payments, budget, ledger and balance disagree."""

        def received_msat() -> list[int]:
            invoices = self.muxcli("invoice", "list", "--limit=10000")["invoices"]
            return sorted(invoice["amount_received_msat"] for invoice in invoices)

        deposits = sorted(self._deposits_msat)
        until(f"the invoices of {self.name} have received exactly its deposits", lambda: received_msat() == deposits, 30)
        payments = self.payments()
        assert {invoice: State(payment["state"]) for invoice, payment in payments.items()} == self._withdrawals
        paid = [(one["amount_msat"], one["fee_msat"]) for one in payments.values() if State(one["state"]) is State.PAID]
        budget = self.muxcli("app", "show", self.name)["budget"]
        assert (budget["spent_msat"], budget["reserved_msat"]) == (sum(map(sum, paid)), 0), budget

        rows = self._cluster.ledger(self.name)
        sent = [(row["sent_msat"], row["routing_fee_msat"]) for row in rows if row["kind"] == "sent"]
        assert (sum(row["received_msat"] for row in rows), sorted(sent)) == (sum(deposits), sorted(paid)), rows
        expected_msat = sum(deposits) - sum(self.application.charge_msat(*payment) for payment in sent)
        balance_msat = self.application.balance_msat()
        assert balance_msat == expected_msat, f"{self.name} has {balance_msat} msat, the ledger implies {expected_msat}"
        return f"{len(deposits)} deposits, {len(paid)} payouts, {len(payments) - len(paid)} refunds, balance {balance_msat} msat"
