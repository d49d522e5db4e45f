#!/usr/bin/env python3
"""A Bitcoin backend plugin for Core Lightning that uses btcd on regtest. It reads btcd.json in CLN's directory."""

import base64
import json
import ssl
import sys
import urllib.request
from pathlib import Path

BTCD = json.loads(Path("btcd.json").read_text())
TLS = ssl.create_default_context(cafile=BTCD["cert"])
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=TLS))


def call(method, *params):
    """Returns btcd's result and error."""
    body = json.dumps({"jsonrpc": "1.0", "id": 1, "method": method, "params": params}).encode()
    login = base64.b64encode(BTCD["login"].encode()).decode()
    request = urllib.request.Request(f"https://{BTCD['address']}", body, {"Authorization": f"Basic {login}"})
    with OPENER.open(request) as response:
        answer = json.load(response)
    return answer["result"], answer["error"]


def getchaininfo(**_):
    height, _ = call("getblockcount")
    return {"chain": "regtest", "headercount": height, "blockcount": height, "ibd": False}


def getrawblockbyheight(height):
    block_hash, _ = call("getblockhash", height)
    return {"blockhash": block_hash, "block": block_hash and call("getblock", block_hash, 0)[0]}


def estimatefees():
    # btcd refuses a claim that pays exactly 1 sat/vB.
    return {"feerate_floor": 3_000, "feerates": [{"blocks": blocks, "feerate": 10_000} for blocks in (2, 6, 12, 100)]}


def sendrawtransaction(tx, **_):
    _, error = call("sendrawtransaction", tx)
    return {"success": error is None, "errmsg": error["message"] if error else ""}


def getutxout(txid, vout):
    output, _ = call("gettxout", txid, vout)
    if not output:
        return {"amount": None, "script": None}
    return {"amount": round(output["value"] * 100_000_000), "script": output["scriptPubKey"]["hex"]}


CALLS = {one.__name__: one for one in (getchaininfo, getrawblockbyheight, estimatefees, sendrawtransaction, getutxout)}
MANIFEST = {"options": [], "nonnumericids": True, "rpcmethods": [{"name": name, "usage": ""} for name in CALLS]}
METHODS = {"getmanifest": lambda **_: MANIFEST, "init": lambda **_: {}, **CALLS}

for line in filter(str.strip, sys.stdin):
    message = json.loads(line)
    result = METHODS[message["method"]](**message["params"])
    print(json.dumps({"jsonrpc": "2.0", "id": message["id"], "result": result}), end="\n\n", flush=True)
