"""Configures LNbits, and uses one of its wallets through its HTTP API."""

import contextlib
import secrets
from pathlib import Path
from typing import Any

from harness import Backend, HttpError, State, call


class LnbitsAccount:
    ASGI_APP = "lnbits.__main__:app"
    READY_PATH = "/first_install"

    @staticmethod
    def environment(backend: Backend, data: Path) -> dict[str, str]:
        return {
            "LNBITS_BACKEND_WALLET_CLASS": "LndRestWallet",
            "LND_REST_ENDPOINT": backend.url,
            "LND_REST_CERT": backend.tls_cert,
            "LND_REST_MACAROON": backend.macaroon,
            # The other settings concern only this test.
            "LNBITS_DATA_FOLDER": str(data),
            "LNBITS_EXTENSIONS_PATH": str(data),
            "LNBITS_EXTENSIONS_DEACTIVATE_ALL": "true",
            "LNBITS_EXTENSIONS_MANIFESTS": "[]",
            "LNBITS_WASM_EXTENSIONS_MANIFESTS": "[]",
            "LNBITS_EXCHANGE_RATE_PROVIDERS": "[]",
            "LNBITS_PRICE_AGGREGATOR_ENABLED": "false",
            "LNBITS_RATE_LIMIT_NO": "1000000",
        }

    def __init__(self, url: str) -> None:
        self._url = url
        self._key = ""

    def _call(self, method: str, path: str, body: object = None) -> Any:
        return call(method, f"{self._url}/api/v1/{path}", body, {"X-Api-Key": self._key})

    def open_account(self) -> None:
        password = secrets.token_hex(16)
        login = {"username": "operator", "password": password, "password_repeat": password}
        headers = {"Authorization": f"Bearer {self._call('PUT', 'auth/first_install', login)['access_token']}"}
        self._key = call("POST", f"{self._url}/api/v1/wallet", {"name": "user"}, headers)["adminkey"]

    def _status(self, invoice: str) -> Any:
        payment_hash = self._call("POST", "payments/decode", {"data": invoice})["payment_hash"]
        return self._call("GET", f"payments/{payment_hash}")

    def request_deposit(self, sat: int) -> str:
        return str(self._call("POST", "payments", {"out": False, "amount": sat, "memo": "deposit"})["bolt11"])

    def is_credited(self, invoice: str) -> bool:
        return bool(self._status(invoice)["paid"])

    def withdraw(self, invoice: str) -> None:
        # LNbits reports a failed or interrupted payment as an HTTP error. Its records have the state.
        with contextlib.suppress(HttpError):
            self._call("POST", "payments", {"out": True, "bolt11": invoice})

    def withdrawal(self, invoice: str) -> State:
        states = {"success": State.PAID, "failed": State.REFUNDED, "pending": State.PENDING}
        return states[self._status(invoice)["details"]["status"]]

    def balance_msat(self) -> int:
        return int(self._call("GET", "wallet")["balance"])

    def charge_msat(self, amount_msat: int, fee_msat: int) -> int:
        return amount_msat + fee_msat
