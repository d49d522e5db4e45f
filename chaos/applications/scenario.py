"""The users of two applications deposit, withdraw and pay each other while replicas are killed."""

from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from harness import State, until
from testbed import Testbed
from user import User

PAYMENT_MAX_SAT = 20_000
ROUNDS = 6
# How long the receiver holds the payments during which a replica is killed, and how it ends each user's.
HOLD_MS = 12_000
HELD_RESULTS = ("succeed", "succeed", "refuse")


class Scenario:
    def __init__(self, users: list[User], testbed: Testbed) -> None:
        self._users, self._testbed, self._cluster = users, testbed, testbed.cluster
        # The number of withdrawals that were in flight at a kill.
        self._interrupted: Counter[User] = Counter()

    def run(self) -> str:
        """Returns a summary, or raises an error if the books differ."""
        self._each(self._begin)
        for number in range(ROUNDS):
            self._kill_round(number)
        lines = []
        for user in self._users:
            count = self._interrupted[user]
            assert count >= ROUNDS, f"only {count} withdrawals of {user.name} were in flight at a kill: the machine is too slow"
            lines.append(f"{user.name}: {user.compare_books()}; {count} withdrawals were in flight during {ROUNDS} kills")
        return "\n".join([*lines, self._compare_ledger()])

    def _each[T](self, action: Callable[[User], T]) -> dict[User, T]:
        """Runs an action for both users at the same time."""
        with ThreadPoolExecutor() as pool:
            return dict(zip(self._users, pool.map(action, self._users), strict=True))

    def _begin(self, user: User) -> None:
        user.application.open_account()
        user.deposit(200_000)
        user.withdraw(self._cluster.foreign_invoice(1_000), State.PAID)
        user.withdraw(self._cluster.foreign_invoice(1_001, "no-route"), State.REFUNDED)
        user.withdraw(self._cluster.foreign_invoice(PAYMENT_MAX_SAT + 1), State.REFUNDED)

    def _kill_round(self, number: int) -> None:
        """Kills the applications' replica, as a follower or as the leader."""
        cluster, victim = self._cluster, self._testbed.victim(as_leader=number % 2 == 1)
        deposits = self._each(lambda user: user.request_deposit(3_000 + number))
        held = self._each(lambda _: [cluster.foreign_invoice(2_000 + number, result, HOLD_MS) for result in HELD_RESULTS])

        def finish(user: User) -> None:
            user.await_credit(deposits[user])
            for invoice in held[user]:
                user.await_end(invoice)
            user.deposit(500 + number)
            user.withdraw(cluster.foreign_invoice(700 + number), State.PAID)

        with ThreadPoolExecutor(len(self._users) * (len(HELD_RESULTS) + 1)) as pool:
            requests: list[Future[Any]] = [
                pool.submit(user.application.withdraw, invoice) for user in held for invoice in held[user]
            ]
            until("the cluster has the withdrawals", lambda: all(set(held[user]) <= user.payments().keys() for user in held))
            requests += [pool.submit(cluster.pay, deposit) for deposit in deposits.values()]
            with cluster.killed(victim):
                for user in self._users:
                    self._interrupted[user] += int(user.muxcli("payment", "status")["in_flight"])
                for request in requests:
                    request.result()
                self._each(finish)
                self._transfer(number)

    def _transfer(self, number: int) -> None:
        """Lets one application pay the other. They swap roles after half of the rounds."""
        payer, payee = self._users if number < ROUNDS // 2 else self._users[::-1]
        invoice = payee.request_deposit(4_000 + number)
        payer.withdraw(invoice, State.PAID)
        payee.await_credit(invoice)

    def _compare_ledger(self) -> str:
        """Checks that the whole ledger consists of the applications' own, and has both sides of each transfer."""
        rows = self._cluster.ledger()
        assert {row["application"] for row in rows} == {user.name for user in self._users}, rows
        assert {row["kind"] for row in rows} == {"received", "sent"}, rows
        for user in self._users:
            assert [row for row in rows if row["application"] == user.name] == self._cluster.ledger(user.name), user.name
        sent = {row["payment_hash"]: row for row in rows if row["kind"] == "sent"}
        transfers = [row for row in rows if row["kind"] == "received" and row["payment_hash"] in sent]
        assert len(transfers) == ROUNDS, transfers
        for credit in transfers:
            debit = sent[credit["payment_hash"]]
            assert debit["sent_msat"] == credit["received_msat"], (debit, credit)
            assert debit["application"] != credit["application"], (debit, credit)
        return f"the ledger matches both: {len(rows)} rows, with {len(transfers)} payments between the applications"
