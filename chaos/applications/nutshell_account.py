"""Configures a Nutshell mint, and holds its ecash as a minimal Cashu wallet.

The wallet does not blind its secrets. It thus needs no curve arithmetic, because the mint's signature is already the proof.
"""

import contextlib
import hashlib
import itertools
import secrets
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import Backend, HttpError, State, call

# The prime of secp256k1's field.
PRIME = 2**256 - 2**32 - 977
# The number of outputs for the unused part of a fee reserve (NUT-08).
CHANGE_OUTPUTS = 12

Proof = dict[str, Any]


def curve_point(secret: str) -> str:
    """Maps a secret to a compressed point, as NUT-00 specifies."""
    message = hashlib.sha256(b"Secp256k1_HashToCurve_Cashu_" + secret.encode()).digest()
    candidates = (hashlib.sha256(message + counter.to_bytes(4, "little")).digest() for counter in itertools.count())
    return next("02" + x.hex() for x in candidates if pow(int.from_bytes(x) ** 3 + 7, (PRIME - 1) // 2, PRIME) == 1)


def denominations(sat: int) -> list[int]:
    return [1 << bit for bit in range(sat.bit_length()) if sat >> bit & 1]


def new_secrets(count: int) -> list[str]:
    return [secrets.token_hex(32) for _ in range(count)]


def proofs_of(own_secrets: list[str], signatures: list[Any]) -> list[Proof]:
    pairs = zip(own_secrets, signatures, strict=False)
    return [{"id": signed["id"], "amount": signed["amount"], "secret": secret, "C": signed["C_"]} for secret, signed in pairs]


@dataclass
class Melt:
    quote: str
    inputs: list[Proof]
    change_secrets: list[str]
    state: State = State.PENDING


class NutshellAccount:
    ASGI_APP = "cashu.mint.app:app"
    READY_PATH = "/v1/info"

    @staticmethod
    def environment(backend: Backend, data: Path) -> dict[str, str]:
        return {
            "MINT_BACKEND_BOLT11_SAT": "LndRestWallet",
            "MINT_LND_REST_ENDPOINT": backend.url,
            "MINT_LND_REST_CERT": backend.tls_cert,
            "MINT_LND_REST_MACAROON": backend.macaroon,
            # Partial payments need a given route, along which the cluster does not send.
            "MINT_LND_ENABLE_MPP": "false",
            # The other settings concern only this test.
            "MINT_PRIVATE_KEY": secrets.token_hex(32),
            "MINT_DATABASE": str(data),
            "MINT_INPUT_FEE_PPK": "0",
            "MINT_RATE_LIMIT": "false",
            "MINT_QUOTE_BACKEND_CHECK_RATE_LIMIT": "1",
        }

    def __init__(self, url: str) -> None:
        self._url = url
        self._keyset = ""
        self._proofs: list[Proof] = []
        self._proofs_lock = threading.Lock()
        self._mint_quotes: dict[str, Any] = {}
        self._melts: dict[str, Melt] = {}

    def _call(self, path: str, body: object = None) -> Any:
        return call("GET" if body is None else "POST", f"{self._url}/v1/{path}", body)

    def _outputs(self, own_secrets: list[str], amounts: list[int]) -> list[dict[str, Any]]:
        pairs = zip(own_secrets, amounts, strict=True)
        return [{"id": self._keyset, "amount": amount, "B_": curve_point(secret)} for secret, amount in pairs]

    def _sign(self, path: str, request: dict[str, Any], amounts: list[int]) -> list[Proof]:
        own_secrets = new_secrets(len(amounts))
        return proofs_of(own_secrets, self._call(path, request | {"outputs": self._outputs(own_secrets, amounts)})["signatures"])

    def _keep(self, proofs: list[Proof]) -> None:
        with self._proofs_lock:
            self._proofs += proofs

    def _take(self, sat: int) -> list[Proof]:
        """Swaps all proofs, which fails if one is spent or pending, and takes out exactly `sat`."""
        with self._proofs_lock:
            taken, rest = denominations(sat), denominations(sum(proof["amount"] for proof in self._proofs) - sat)
            proofs = self._sign("swap", {"inputs": self._proofs}, taken + rest)
            self._proofs = proofs[len(taken) :]
            return proofs[: len(taken)]

    def open_account(self) -> None:
        (self._keyset,) = (keyset["id"] for keyset in self._call("keysets")["keysets"] if keyset["active"])

    def request_deposit(self, sat: int) -> str:
        quote = self._call("mint/quote/bolt11", {"amount": sat, "unit": "sat"})
        self._mint_quotes[quote["request"]] = quote
        return str(quote["request"])

    def is_credited(self, invoice: str) -> bool:
        quote = self._mint_quotes[invoice]
        state = self._call(f"mint/quote/bolt11/{quote['quote']}")["state"]
        if state == "PAID":
            self._keep(self._sign("mint/bolt11", {"quote": quote["quote"]}, denominations(quote["amount"])))
        return state in ("PAID", "ISSUED")

    def withdraw(self, invoice: str) -> None:
        quote = self._call("melt/quote/bolt11", {"request": invoice, "unit": "sat"})
        melt = Melt(quote["quote"], self._take(quote["amount"] + quote["fee_reserve"]), new_secrets(CHANGE_OUTPUTS))
        self._melts[invoice] = melt
        outputs = self._outputs(melt.change_secrets, [1] * CHANGE_OUTPUTS)
        # The mint reports a failed payment as an HTTP error. The quote has the state.
        with contextlib.suppress(HttpError):
            self._call("melt/bolt11", {"quote": melt.quote, "inputs": melt.inputs, "outputs": outputs})

    def withdrawal(self, invoice: str) -> State:
        melt = self._melts[invoice]
        if melt.state is State.PENDING:
            quote = self._call(f"melt/quote/bolt11/{melt.quote}")
            melt.state = {"PAID": State.PAID, "UNPAID": State.REFUNDED, "PENDING": State.PENDING}[quote["state"]]
            if melt.state is State.PAID:
                self._keep(proofs_of(melt.change_secrets, quote["change"] or []))
            elif melt.state is State.REFUNDED:
                self._keep(melt.inputs)
        return melt.state

    def balance_msat(self) -> int:
        """Returns the value of the proofs, after the mint has accepted all of them in a swap."""
        self._take(0)
        return 1000 * sum(int(proof["amount"]) for proof in self._proofs)

    def charge_msat(self, amount_msat: int, fee_msat: int) -> int:
        """The mint rounds a fee up to whole satoshis."""
        return amount_msat + -(-fee_msat // 1000) * 1000
